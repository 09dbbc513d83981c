"""Contract tests for coordinator runs: the fake, and ``flwr`` with a real SuperLink."""

import stat
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from orchestrator.rounds.flower.ports import FlowerError, FlowerRunNotFoundError, FlowerRuns, RunStatus
from orchestrator.rounds.flower.runs import FlowerCommandRuns
from tests.support.flower_rig import RUN_TIMEOUT_S, FlowerRig
from tests.support.orchestrator_double_rig import FlowerDouble

APP_TOML = """
[project]
name = "round-of-nothing"
version = "1.0.0"
license = "Apache-2.0"

[tool.flwr.app]
publisher = "tests"
flwr-version-target = "1.41.0"

[tool.flwr.app.components]
serverapp = "round_of_nothing:server"
clientapp = "round_of_nothing:client"

[tool.flwr.app.config]
task = 0
round = 0
"""
APP_CODE = """
from flwr.clientapp import ClientApp
from flwr.serverapp import ServerApp

server = ServerApp()
client = ClientApp()


@server.main()
def main(grid, context):
    if context.run_config["round"] == 13:
        raise RuntimeError("an unlucky round")
"""


@dataclass
class RunsRig:
    """A runs implementation and a way to finish its runs."""

    runs: FlowerRuns
    end: Callable[[str, RunStatus], None]

    def status_at_the_end(self, run_id: str) -> RunStatus:
        deadline_s = time.monotonic() + RUN_TIMEOUT_S
        while (status := self.runs.status(run_id)) in ("pending", "running"):
            assert time.monotonic() < deadline_s, status
            time.sleep(2)  # each poll starts an interpreter, which competes with the run for the CPU
        return status


@pytest.fixture(scope="module")
def command_runs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FlowerCommandRuns]:
    folder = tmp_path_factory.mktemp("flower")
    app = folder / "app"
    app.mkdir()
    (app / "pyproject.toml").write_text(APP_TOML)
    (app / "round_of_nothing.py").write_text(APP_CODE)
    # Collegium's SuperLink would run no app other than the coordinator.
    with FlowerRig.running(folder, {}, plain_superlink=True) as rig:
        home = folder / "home"
        home.mkdir()
        (home / "config.toml").write_text(
            f'[superlink.hub]\naddress = "127.0.0.1:{rig.port}"\ninsecure = true\n'
        )
        yield FlowerCommandRuns(app, home, "hub", timeout_s=60)


@pytest.fixture(params=["double", "flwr"])
def runs_rig(request: pytest.FixtureRequest) -> RunsRig:
    if request.param == "flwr":
        runs: FlowerCommandRuns = request.getfixturevalue("command_runs")
        return RunsRig(runs, lambda *_: None)
    double = FlowerDouble()

    def end(run_id: str, status: RunStatus) -> None:
        double.statuses[run_id] = status

    return RunsRig(double, end)


def test_run_lifecycle(runs_rig: RunsRig) -> None:
    good, bad = runs_rig.runs.submit(1, 2), runs_rig.runs.submit(1, 13)
    assert good != bad
    runs_rig.end(good, "completed")
    runs_rig.end(bad, "failed")
    assert runs_rig.status_at_the_end(good) == "completed"
    assert runs_rig.status_at_the_end(bad) == "failed"


def test_unknown_run(runs_rig: RunsRig) -> None:
    with pytest.raises(FlowerRunNotFoundError):
        runs_rig.runs.status("12345")


def test_unreachable_superlink(tmp_path: Path, command_runs: FlowerCommandRuns) -> None:
    (tmp_path / "config.toml").write_text('[superlink.hub]\naddress = "127.0.0.1:9"\ninsecure = true\n')
    runs = FlowerCommandRuns(command_runs.app_folder, tmp_path, "hub", timeout_s=60)
    with pytest.raises(FlowerError, match="flwr run"):
        runs.submit(1, 1)


@pytest.mark.parametrize(
    ("script", "fragment"),
    [
        ("echo not json", "code 0: not json"),
        ('echo \'{"success": false, "error-message": "no app"}\'; exit 1', "no app"),
        ("echo '{\"success\": true}'", "run-id"),
        ("exec sleep 30", "timed out"),
    ],
)
def test_unusable_flwr_output(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str, fragment: str
) -> None:
    command = tmp_path / "flwr"
    command.write_text(f"#!/bin/sh\n{script}\n")
    command.chmod(command.stat().st_mode | stat.S_IXUSR)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    with pytest.raises(FlowerError, match=fragment):
        FlowerCommandRuns(tmp_path, tmp_path, "hub", timeout_s=1.0).submit(1, 1)


def test_missing_flwr_command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    with pytest.raises(FlowerError, match="cannot be started"):
        FlowerCommandRuns(tmp_path, tmp_path, "hub").submit(1, 1)
