"""Tests for the production runner, with a fake federation server."""

import contextlib
import json
import shutil
import time
from pathlib import Path

import numpy as np
import pytest
from nvflare.apis.utils.job_utils import convert_legacy_zipped_app_to_job
from nvflare.fuel.utils.zip_utils import zip_directory_to_bytes

from contracts.adapter.manifest import Manifest
from tests.support.memory import peak_bytes
from tests.support.task_specs import task_spec
from tier_local.job.exchange import OUTCOME_FILE, RESULT_FILE, Outcome
from tier_local.report import ADAPTER_FILE, REPORT_FILE
from tier_local.runners import commands, production


class FakeSession:
    """Finishes every job immediately, with this file as its adapter."""

    def __init__(self, result: Path) -> None:
        self._result = result

    def list_jobs(self, submit_token: str) -> list[object]:
        return []

    def submit_job(self, folder: str, submit_token: str) -> str:
        return "job"

    def get_job_status(self, job_id: str) -> str:
        return "FINISHED:COMPLETED"

    def download_job_result(self, job_id: str, destination: str) -> str:
        Path(destination).mkdir()
        Outcome(losses_nats={"first": 2.0, "last": 1.0}).write(Path(destination, OUTCOME_FILE))
        shutil.copy(self._result, Path(destination, RESULT_FILE))
        return destination


@pytest.fixture
def options(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> commands.JobOptions:
    tensors = {name: np.ones(1 << 18, dtype=np.float32) for name in "abcdefgh"}
    spec = task_spec(Manifest.from_tensors(tensors), adapter={"method": "full"})
    network = {"name": "aurora", "environment": "production", "admin_kit": "kit", "sites": [{"name": "one"}]}
    (tmp_path / "task.json").write_bytes(spec.canonical_bytes())
    (tmp_path / "network.json").write_text(json.dumps(network))
    (tmp_path / "parent").write_bytes(spec.manifest.encode(tensors))
    session = FakeSession(tmp_path / "parent")
    monkeypatch.setattr(production, "open_session", lambda _: contextlib.nullcontext(session))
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
    assert peak_bytes(lambda: commands.train(options)) < size_bytes / 2
    assert (options.out_folder / ADAPTER_FILE).read_bytes() == options.parent_file.read_bytes()


@pytest.mark.parametrize(
    "expected",
    [
        {},
        {
            "micro_batch_size": 2,
            "gradient_checkpointing": True,
            "schedule": {"warmup_steps": 3, "shape": "cosine", "rounds": 5},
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
        "schedule": {"warmup_steps": 0, "shape": "constant", "rounds": None},
    } | expected
    assert {name: report[name] for name in wanted} == wanted


def test_job_is_packed_so_that_nvflare_need_not_repack_it(
    options: commands.JobOptions, monkeypatch: pytest.MonkeyPatch
) -> None:
    packed = []

    def submit_job(_session: FakeSession, folder: str, submit_token: str) -> str:
        packed.append(zip_directory_to_bytes("", folder))
        return "job"

    monkeypatch.setattr(FakeSession, "submit_job", submit_job)
    commands.train(options)
    assert convert_legacy_zipped_app_to_job(packed[0]) is packed[0]
