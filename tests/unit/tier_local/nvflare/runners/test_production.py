"""Tests for the production runner, with a real dispatcher and a fake NVFlare."""

import contextlib
import json
import shutil
import time
from pathlib import Path

import numpy as np
import pytest

from contracts.adapter.manifest import Manifest
from contracts.job import JobKind
from tests.support.job_commands import run_job_command
from tests.support.memory import peak_bytes
from tests.support.task_specs import task_spec
from tier_local.common.errors import DeadlineExceededError, InvalidInputError, JobFailedError
from tier_local.common.files import read_spec
from tier_local.common.network import Network, Site
from tier_local.common.report import ADAPTER_FILE, REPORT_FILE, TrainReport
from tier_local.nvflare.runners import production
from tier_local.runners import commands
from tier_local.server.dispatcher import INPUTS_FOLDER, Dispatcher, SubmittedJob
from tier_local.server.offer_board import OfferBoard
from tier_local.server.outcome import RESULT_FILE, Outcome


class FakeServer:
    """Runs one job in each submitted standing job, with the parent as its result; or stays in `status`."""

    def __init__(self, folder: Path) -> None:
        self.dispatcher = Dispatcher(folder, lambda *_: True, OfferBoard(folder / "offers"))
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
            shutil.copy(job.folder / INPUTS_FOLDER / job.job.parent_digest, job.folder / RESULT_FILE)
            self.dispatcher.report_progress(submit_token, 1, 1)
            self.dispatcher.finish(submit_token, self.outcome, is_reusable=False)

    def abort_job(self, job_id: str) -> None:
        self.aborted.append(job_id)


@pytest.fixture(autouse=True)
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeServer:
    server = FakeServer(tmp_path / "server")
    monkeypatch.setattr(production, "connect", lambda *_: contextlib.nullcontext((server, server.dispatcher)))
    monkeypatch.setattr(production.Kit, "load", lambda _: None)
    monkeypatch.setattr(production, "query_decisions", lambda *_: {"refuser": "refused"})
    monkeypatch.setattr(production, "query_connected", lambda _: {"refuser"})
    monkeypatch.setattr(production, "_RECONNECT_S", 0.01)
    monkeypatch.setattr(production, "LONG_POLL_S", 0.01)
    return server


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    tensors = {name: np.ones(1 << 18, dtype=np.float32) for name in "abcdefgh"}
    spec = task_spec(Manifest.from_tensors(tensors), adapter={"method": "full"})
    network = {"name": "aurora", "environment": "production", "admin_kit": "kit", "sites": [{"name": "one"}]}
    (tmp_path / "task.json").write_bytes(spec.canonical_bytes())
    (tmp_path / "network.json").write_text(json.dumps(network))
    (tmp_path / "parent").write_bytes(spec.manifest.encode(tensors))
    return tmp_path


def train(folder: Path, purpose: str = "test", **fields: object) -> TrainReport:
    spec = read_spec(folder / "task.json")
    job = commands.describe_job("train", spec, folder / "parent", purpose=purpose, **fields)
    return commands.train(Network.read(folder / "network.json"), *job, folder / "out")


def test_a_file_with_another_digest_is_not_submitted(folder: Path, server: FakeServer) -> None:
    parent = folder / "parent"
    job = commands.describe_job("train", read_spec(folder / "task.json"), parent)
    parent.write_bytes(parent.read_bytes()[:-4] + bytes(4))
    with pytest.raises(InvalidInputError, match="digest"):
        commands.train(Network.read(folder / "network.json"), *job, folder / "out")
    assert not server.submitted


def test_neither_parent_nor_result_is_in_memory(folder: Path) -> None:
    # The first time, NVFlare is imported.
    size_bytes = train(folder).adapter_bytes
    assert peak_bytes(lambda: train(folder, purpose="other")) < size_bytes / 2
    assert (folder / "out" / ADAPTER_FILE).read_bytes() == (folder / "parent").read_bytes()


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
def test_report_records_the_training_settings(folder: Path, expected: dict[str, object]) -> None:
    task = json.loads((folder / "task.json").read_bytes())
    task["training"] |= {"batch_size": 8} | expected
    (folder / "task.json").write_text(json.dumps(task))
    train(folder)
    report = json.loads((folder / "out" / REPORT_FILE).read_bytes())
    wanted = {
        "batch_size": 8,
        "micro_batch_size": 8,
        "gradient_checkpointing": False,
        "learning_rate": 0.1,
        "schedule": {"warmup_steps": 0, "restart_warmup_steps": 0, "shape": "constant", "rounds": None},
    } | expected
    assert {name: report[name] for name in wanted} == wanted


def test_repeated_request_runs_again_only_after_a_failure(folder: Path, server: FakeServer) -> None:
    success, server.outcome = server.outcome, Outcome.from_error(JobFailedError("no memory"))
    with pytest.raises(JobFailedError):
        train(folder)
    server.outcome = success
    train(folder)
    train(folder, deadline_unix_s=time.time() + 90)
    assert len(server.submitted) == 2


@pytest.mark.parametrize(
    ("status", "timeout_s", "error"),
    [("SUBMITTED", 3, DeadlineExceededError), ("FINISHED:CAN_NOT_SCHEDULE", 60, JobFailedError)],
)
def test_job_that_does_not_start_is_aborted_and_does_not_block_the_next(
    folder: Path, server: FakeServer, status: str, timeout_s: float, error: type[Exception]
) -> None:
    server.status = status
    with pytest.raises(error):
        train(folder, deadline_unix_s=time.time() + timeout_s)
    assert server.aborted == server.submitted
    server.status = "RUNNING"
    assert train(folder).last_loss_nats == 1.0


@pytest.mark.parametrize("kind", ["deliver", "validate"])
def test_the_end_of_a_task_does_not_wait_for_an_absent_hospital(
    folder: Path, server: FakeServer, kind: JobKind
) -> None:
    network = Network.read(folder / "network.json")
    network = network.model_copy(update={"sites": (*network.sites, Site(name="refuser"))})
    job = commands.describe_job(kind, read_spec(folder / "task.json"), folder / "parent")
    with pytest.raises(JobFailedError):
        commands.run_job(network, *job, folder / "out")
    assert not server.submitted


def test_full_disk_is_reported_to_the_caller(
    folder: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def full(*_: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(commands, "train", full)
    names = {"spec": "task.json", "network": "network.json", "parent": "parent", "out": "out"}
    files = [f"--{option}={folder / name}" for option, name in names.items()]
    assert run_job_command(["train", *files]) == 1
    assert "No space left on device" in capsys.readouterr().err
