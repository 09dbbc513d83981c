"""Contract tests for coordinator runs: the fake, and the Control API of a real SuperLink."""

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import httpx
import pytest

from deploy.hub.superlink_client import CONNECTION, SuperLinkRuns, fetch_superlink_nodes, register_node
from orchestrator.rounds.flower.ports import FlowerError, FlowerRunNotFoundError, FlowerRuns, RunStatus
from tests.support.flower_rig import RUN_TIMEOUT_S, FlowerRig
from tests.support.orchestrator_double_rig import FlowerDouble
from tier_global.flower.bundle import APP_FOLDER
from tier_global.flower.patches.control_client import ControlClient, ControlError

APP_TOML = """
[project]
name = "round-of-nothing"
version = "1.0.0"
license = "Apache-2.0"

[tool.flwr.app]
publisher = "tests"
flwr-version-target = "1.42.0"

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
            time.sleep(0.2)
        return status


@pytest.fixture(scope="module")
def superlink_runs(tmp_path_factory: pytest.TempPathFactory, forks: None) -> Iterator[SuperLinkRuns]:
    folder = tmp_path_factory.mktemp("flower")
    app = folder / "app"
    app.mkdir()
    (app / "pyproject.toml").write_text(APP_TOML)
    (app / "round_of_nothing.py").write_text(APP_CODE)
    # Collegium's SuperLink would run no app other than the coordinator.
    with FlowerRig.running(folder, {}, plain_superlink=True) as rig:
        yield SuperLinkRuns(rig.client_home, app)


@pytest.fixture(params=["double", "flwr"])
def runs_rig(request: pytest.FixtureRequest) -> RunsRig:
    if request.param == "flwr":
        runs: SuperLinkRuns = request.getfixturevalue("superlink_runs")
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


@pytest.mark.parametrize("config", ["", f'[superlink.{CONNECTION}]\naddress = "127.0.0.1:9"\n'])
def test_unreachable_superlink(tmp_path: Path, config: str) -> None:
    (tmp_path / "config.toml").write_text(config)
    with pytest.raises(FlowerError):
        SuperLinkRuns(tmp_path).submit(1, 1)
    with pytest.raises(FlowerError):
        fetch_superlink_nodes(tmp_path)


def test_malformed_key_is_refused(superlink_runs: SuperLinkRuns) -> None:
    with pytest.raises(FlowerError):
        register_node(superlink_runs.home, "a node", "ecdsa-sha2-nistp384 AAAA")


@pytest.mark.parametrize(("status", "body"), [(200, b""), (200, b"\xff"), (500, b"failed"), (400, b"[]")])
def test_unusable_response(status: int, body: bytes) -> None:
    transport = httpx.MockTransport(lambda _request: httpx.Response(status, content=body))
    with httpx.Client(base_url="http://superlink", transport=transport) as http, pytest.raises(ControlError):
        ControlClient(http).start_run(APP_FOLDER, task=1, round=1)
