"""A consortium on real Flower daemons, with API and worker as processes. Only training is faked."""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from deploy.hub.superlink_client import CONNECTION
from orchestrator.common.clock import SystemClock
from orchestrator.identity.tokens import TokenService
from tests.chain.scripted_nodes import ScriptedNode, create_nodes
from tests.faults.hub import Hub, eventually
from tests.faults.snapshot import Snapshot
from tests.support.flower_rig import FlowerRig
from tests.support.node_settings import set_settings
from tier_global.flower.bundle import installed_bundle

NODES = create_nodes((1, 2))
ROUND_DEADLINE_S = 600.0
JOB_S = 1.0
"""How long a node trains or evaluates."""
TICK_S = 0.2
"""The polling interval. Processes here take seconds to start, and faster polling slows them down."""


@dataclass
class Consortium:
    """A hub, Flower's daemons and the nodes of one case."""

    hub: Hub
    rig: FlowerRig

    def start_node(self, network: ScriptedNode) -> None:
        """Start a network's node."""
        self.rig.start_node(network.name, self.node_folder(network) / "node.toml")

    def node_folder(self, network: ScriptedNode) -> Path:
        """Return the folder of a network's node."""
        return self.rig.folder / "nodes" / network.name

    def jobs(self, network: ScriptedNode) -> list[str]:
        """The inner jobs that a node has run, oldest first."""
        file = self.node_folder(network) / "hospitals" / "node.toml.jobs"
        return [json.loads(line)["job"] for line in file.read_text().splitlines()] if file.exists() else []

    def revive(self) -> None:
        """Restart the nodes that have exited, as their operators would."""
        for network in NODES:
            if self.rig.has_ended(network.name):
                self.rig.kill(network.name)
                self.start_node(network)

    def play(self, until: Callable[[], object]) -> None:
        """Play the round until a condition holds."""

        def poll() -> object:
            self.revive()
            return until()

        self.hub.play(poll, ROUND_DEADLINE_S)

    def is_up(self) -> bool:
        """Return whether a coordinator and every node's message handler are running."""
        return bool(self.rig.coordinator_pids()) and all(
            self.rig.message_handler_pids(each.name) for each in NODES
        )

    def wait(self, until: Callable[[], object]) -> None:
        """Wait for a condition without mining blocks."""
        eventually(lambda: self.revive() or until(), ROUND_DEADLINE_S, TICK_S)


@contextmanager
def consortium(snapshot: Snapshot, name: str) -> Iterator[Consortium]:
    """Start a fault case with hub, Flower daemons and nodes running."""
    settings = {
        "COLLEGIUM_FLOWER_HOME": str(snapshot.folder / "flower"),
        "COLLEGIUM_POLL_S": str(TICK_S),
    }
    with snapshot.case(name, **settings) as hub:
        hub.plays_nodes = False
        hub.tick_s = TICK_S
        hub.start_api()
        with FlowerRig.running(hub.folder / "rig", coordinator_environment(hub)) as rig:
            write_connection(snapshot.folder / "flower", rig)
            deployed = Consortium(hub, rig)
            for network in NODES:
                write_node(deployed, network)
                deployed.start_node(network)
            hub.start_worker()
            yield deployed


def coordinator_environment(hub: Hub) -> dict[str, str]:
    """Issue a coordinator token, and return the coordinator's environment variables."""
    (hub.folder / "rig").mkdir()
    token_file = hub.folder / "coordinator-token"
    token_file.touch(mode=0o600)
    token_file.write_text(TokenService(hub.database, SystemClock()).issue("coordinator", "coordinator"))
    return {
        "COLLEGIUM_URL": str(hub.api.base_url),
        "COLLEGIUM_COORDINATOR_TOKEN_FILE": str(token_file),
        "COLLEGIUM_DEPLOYMENT_FILE": str(hub.settings.deployment_file),
        "COLLEGIUM_COORDINATOR_JOURNAL": str(hub.folder / "journal.jsonl"),
    }


def write_connection(home: Path, rig: FlowerRig) -> None:
    """Tell the worker where the SuperLink is."""
    home.mkdir(exist_ok=True)
    (home / "config.toml").write_text(
        f'[superlink.{CONNECTION}]\naddress = "127.0.0.1:{rig.port}"\ninsecure = true\n'
    )


def write_node(deployed: Consortium, network: ScriptedNode) -> None:
    """Write a node's key and settings."""
    folder = deployed.node_folder(network)
    folder.mkdir(parents=True)
    key_file = folder / "node.key"
    key_file.touch(mode=0o600)
    key_file.write_text(network.key)
    (folder / "hospitals").mkdir()
    config = {
        "address": network.address,
        "key_file": "node.key",
        "rpc_url": deployed.hub.chain.anvil.rpc_url,
        "deployment_file": str(deployed.hub.settings.deployment_file),
        "state_folder": "state",
        "network": {"name": network.name, "seconds": JOB_S, "state_folder": "hospitals"},
        "inner_backend": "tests.support.inner_double:InnerDouble",
        "reports_status": False,
        "validates_models": False,
        "delivers_models": False,
        "allowed_bundles": [installed_bundle()],
    }
    set_settings(folder / "node.toml", **config)
