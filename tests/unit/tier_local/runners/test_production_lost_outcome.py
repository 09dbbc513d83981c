"""A finished job whose outcome was lost is submitted again."""

import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.job_commands import run_job_command
from tier_local.job.exchange import OUTCOME_FILE, Outcome
from tier_local.provisioning.kit import Kit, Role
from tier_local.runners import commands, production


class FakeServer:
    """A federation server whose store had no space for the outcomes of the jobs in ``lost``."""

    def __init__(self) -> None:
        self.jobs: list[str] = []
        self.lost: set[str] = set()
        self.downloads = 0

    def list_jobs(self, submit_token: str) -> list[dict[str, str]]:
        return [{"job_id": job} for job in self.jobs if job == submit_token]

    def submit_job(self, folder: str, submit_token: str) -> str:
        self.jobs.append(submit_token)
        return submit_token

    def get_job_status(self, job: str) -> str:
        return "FINISHED:COMPLETED"

    def download_job_result(self, job: str, destination: str) -> str:
        from nvflare.fuel.flare_api.api_spec import InternalError

        self.downloads += 1
        if job in self.lost:
            raise InternalError("server internal error: internal error")
        Path(destination).mkdir(parents=True)
        Outcome(records=7).write(Path(destination) / OUTCOME_FILE)
        return destination

    def close(self) -> None: ...


def test_job_with_a_lost_outcome_is_not_polled_forever(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = FakeServer()
    monkeypatch.setattr("nvflare.fuel.flare_api.flare_api.new_secure_session", lambda *_, **__: server)
    monkeypatch.setattr(production, "_submit_token", lambda request: "round-1")
    monkeypatch.setattr(production, "_OUTCOME_TIMEOUT_S", 0.1)
    monkeypatch.setattr(
        Kit,
        "load",
        lambda folder: SimpleNamespace(
            role=Role.ADMIN,
            folder=tmp_path,
            name="node",
            server_address=lambda: ("localhost", 1),
        ),
    )
    server.jobs, server.lost = ["round-1.1"], {"round-1.1"}
    request: Any = SimpleNamespace(
        network=SimpleNamespace(admin_kit=tmp_path, required_sites=1),
        deadline_unix_s=time.time() + 25,
        kind="train",
        out_folder=tmp_path,
        check_deadline=lambda: None,
        reply_deadline_unix_s=None,
        write_folder=lambda folder: folder,
    )
    outcome, _ = production.run_deployed(request)
    assert outcome.records == 7
    assert server.jobs == ["round-1.1", "round-1.2"]


def test_full_disk_is_reported_to_the_caller(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(commands, "write_network_policy", full)
    assert run_job_command(["network-policy", "--network", "network.json", "--out", str(tmp_path)]) == 1
    assert "No space left on device" in (tmp_path / "failure.json").read_text()
