"""The demo's deployed federations with real processes, of one network."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from deploy.consortium.deployed.federations import start_hospitals
from deploy.consortium.deployed.hosts import Hosts
from deploy.consortium.deployed.ports import reserve_port
from deploy.consortium.deployed.services import common_environment
from deploy.consortium.deployed.supervisor import DaemonExitedError, Supervisor
from deploy.consortium.layout import RunLayout
from deploy.demo import toy_data
from deploy.demo.profile import TINY
from deploy.node.setup import CA_FOLDER, SERVER_KIT
from tests.support.consortium import create_consortium
from tests.support.federation import provision_locally
from tests.support.local_world import COMMAND
from tests.support.node_settings import set_settings
from tests.unit.tier_global.node.test_node_files import CONFIG

pytestmark = pytest.mark.slow

NETWORK = "east"


@pytest.fixture
def layout(tmp_path: Path) -> RunLayout:
    layout = RunLayout(tmp_path / "run")
    layout.make()
    toy_data.build(1, layout.data, [NETWORK], len(TINY.hospitals))
    return layout


@pytest.fixture
def supervisor(layout: RunLayout) -> Iterator[Supervisor]:
    supervisor = Supervisor(layout.logs, common_environment())
    yield supervisor
    supervisor.stop()


def find_processes(kit: Path) -> list[psutil.Process]:
    """All processes that name a kit in their command line."""
    found = []
    for process in psutil.process_iter():
        try:
            if any(Path(argument).is_relative_to(kit) for argument in process.cmdline()):
                found.append(process)
        except (psutil.NoSuchProcess, psutil.AccessDenied):
            continue
    return found


def test_a_federation_is_connected_and_the_death_of_a_hospital_is_noticed(
    layout: RunLayout, supervisor: Supervisor
) -> None:
    consortium = create_consortium(layout, [NETWORK])
    provision_locally(layout.federation(NETWORK), NETWORK, "127.0.0.1", reserve_port(), [])
    network = {"name": NETWORK, "environment": "production", "admin_kit": "admin"}
    sites = [{"name": name} for name in TINY.hospitals]
    set_settings(
        layout.node_settings(NETWORK),
        **CONFIG,
        ca_folder=str(CA_FOLDER),
        network=network | {"sites": sites},
    )
    supervisor.launch("east-server", [*COMMAND, "serve", "--kit", layout.network(NETWORK) / SERVER_KIT])
    start_hospitals(supervisor, consortium, Hosts())
    assert list(supervisor.processes()) == ["east-server", *(f"east-{name}" for name in TINY.hospitals)]
    supervisor.check()

    hospital = layout.federation(NETWORK) / TINY.hospitals[-1]
    started = supervisor.processes()[f"east-{TINY.hospitals[-1]}"]
    (nvflare,) = [process for process in find_processes(hospital) if process.pid != started]
    nvflare.kill()
    supervisor.wait_for(
        lambda: not {process.pid for process in find_processes(hospital)} <= {started, nvflare.pid},
        "NVFlare to be started again",
        60,
    )
    os.kill(started, signal.SIGKILL)
    with pytest.raises(DaemonExitedError, match=rf"east-{TINY.hospitals[-1]} .* -9; (.|\n)*restarting"):
        supervisor.wait_for(lambda: False, "the hospital's end", 60)

    supervisor.stop()
    assert find_processes(layout.federation(NETWORK) / "server") == []
