"""Tests for the production runner, with a real dispatcher and a fake NVFlare."""

import contextlib
import json
import shutil
import time
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from contracts.adapter.manifest import Manifest
from tests.support.job_commands import run_job_command
from tests.support.memory import peak_bytes
from tests.support.task_specs import task_spec
from tier_local.errors import DeadlineExceededError, JobFailedError
from tier_local.messages import RESULT_FILE, Outcome
from tier_local.report import ADAPTER_FILE, REPORT_FILE
from tier_local.runners import commands, production
from tier_local.server.dispatcher import INPUTS_FOLDER, Dispatcher, SubmittedJob


class FakeServer:
    """Runs one job in each submitted standing job, with the parent as its result; or stays in `status`."""

    def __init__(self, folder: Path) -> None:
        self.dispatcher = Dispatcher(folder, lambda *_: True)
        self.status = "RUNNING"
        self.outcome = Outcome(losses_nats={"first": 2.0, "last": 1.0})
        self.submitted: list[str] = []
        self.aborted: list[str] = []

    def list_jobs(self, submit_token: str) -> list[dict[str, str]]:
        return [{"job_id": name, "status": self.status} for name in self.submitted if name == submit_token]

    def submit_job(self, folder: str, submit_token: str) -> None:
        self.submitted.append(submit_token)
        if self.status == "RUNNING":
            job = self.dispatcher.next_job(submit_token, 0)
            assert isinstance(job, SubmittedJob)
            shutil.copy(
                job.folder / INPUTS_FOLDER / job.job.get_file_name("parent"), job.folder / RESULT_FILE
            )
            self.dispatcher.report_progress(submit_token, 1, 1)
            self.dispatcher.finish(submit_token, self.outcome, is_reusable=False)

    def abort_job(self, job_id: str) -> None:
        self.aborted.append(job_id)


@pytest.fixture(autouse=True)
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeServer:
    server = FakeServer(tmp_path / "server")
    monkeypatch.setattr(production, "connect", lambda _: contextlib.nullcontext((server, server.dispatcher)))
    monkeypatch.setattr(production, "LONG_POLL_S", 0.01)
    return server


@pytest.fixture
def options(tmp_path: Path) -> commands.JobOptions:
    tensors = {name: np.ones(1 << 18, dtype=np.float32) for name in "abcdefgh"}
    spec = task_spec(Manifest.from_tensors(tensors), adapter={"method": "full"})
    network = {"name": "aurora", "environment": "production", "admin_kit": "kit", "sites": [{"name": "one"}]}
    (tmp_path / "task.json").write_bytes(spec.canonical_bytes())
    (tmp_path / "network.json").write_text(json.dumps(network))
    (tmp_path / "parent").write_bytes(spec.manifest.encode(tensors))
    return commands.JobOptions(
        spec_file=tmp_path / "task.json",
        network_file=tmp_path / "network.json",
        parent_file=tmp_path / "parent",
        out_folder=tmp_path / "out",
        round_number=1,
        requested_unix_s=time.time(),
        deadline_unix_s=time.time() + 60,
        purpose="test",
    )


def test_neither_parent_nor_result_is_in_memory(options: commands.JobOptions) -> None:
    # The first time, NVFlare is imported.
    size_bytes = commands.train(options).adapter_bytes
    assert peak_bytes(lambda: commands.train(replace(options, purpose="other"))) < size_bytes / 2
    assert (options.out_folder / ADAPTER_FILE).read_bytes() == options.parent_file.read_bytes()


@pytest.mark.parametrize(
    "expected",
    [
        {},
        {
            "micro_batch_size": 2,
            "gradient_checkpointing": True,
            "schedule": {"warmup_steps": 3, "restart_warmup_steps": 0, "shape": "cosine", "rounds": 5},
        },
    ],
)
def test_report_records_the_training_settings(
    options: commands.JobOptions, expected: dict[str, object]
) -> None:
    task = json.loads(options.spec_file.read_bytes())
    task["training"] |= {"batch_size": 8} | expected
    options.spec_file.write_text(json.dumps(task))
    commands.train(options)
    report = json.loads((options.out_folder / REPORT_FILE).read_bytes())
    wanted = {
        "batch_size": 8,
        "micro_batch_size": 8,
        "gradient_checkpointing": False,
        "learning_rate": 0.1,
        "schedule": {"warmup_steps": 0, "restart_warmup_steps": 0, "shape": "constant", "rounds": None},
    } | expected
    assert {name: report[name] for name in wanted} == wanted


def test_repeated_request_runs_again_only_after_a_failure(
    options: commands.JobOptions, server: FakeServer
) -> None:
    success, server.outcome = server.outcome, Outcome.from_error(JobFailedError("no memory"))
    with pytest.raises(JobFailedError):
        commands.train(options)
    server.outcome = success
    commands.train(options)
    commands.train(replace(options, deadline_unix_s=time.time() + 90))
    assert len(server.submitted) == 2


@pytest.mark.parametrize(
    ("status", "timeout_s", "error"),
    [("SUBMITTED", 3, DeadlineExceededError), ("FINISHED:CAN_NOT_SCHEDULE", 60, JobFailedError)],
)
def test_job_that_does_not_start_is_aborted_and_does_not_block_the_next(
    options: commands.JobOptions, server: FakeServer, status: str, timeout_s: float, error: type[Exception]
) -> None:
    server.status = status
    with pytest.raises(error):
        commands.train(replace(options, deadline_unix_s=time.time() + timeout_s))
    assert server.aborted == server.submitted
    server.status = "RUNNING"
    assert commands.train(options).last_loss_nats == 1.0


def test_full_disk_is_reported_to_the_caller(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(commands, "train", full)
    files = [f"--{name}={tmp_path}" for name in ("spec", "network", "parent", "out")]
    assert run_job_command(["train", *files]) == 1
    assert "No space left on device" in (tmp_path / "failure.json").read_text()
