"""One timed run of a deployed consortium behind slow links: `python -m … FOLDER TOPOLOGY TARGET_NATS`."""

import json
import sys
import time
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

from rich.console import Console

from deploy.consortium.consortium import Consortium
from deploy.consortium.deployed.consortium import DeployedConsortium
from deploy.consortium.deployed.hosts import Host, Hosts
from deploy.consortium.deployed.hub import LocalHub
from deploy.consortium.deployed.services import HubAddresses
from deploy.consortium.layout import RunLayout
from deploy.node.setup import SERVER_KIT
from tests.bench._size import TINY
from tests.bench._slow_link import RemoteMachine
from tests.bench._wan_task import WanTask
from tier_local.nvflare.provisioning.kit import Kit


@dataclass(frozen=True)
class _RemoteHospitals(Hosts):
    """Gives each hospital a machine once its server's port is known."""

    layout: RunLayout = field(kw_only=True)

    def hospital(self, network: str, name: str) -> Host:
        _, port = Kit.load(self.layout.network(network) / SERVER_KIT).server_address()
        return RemoteMachine(port).host


def _place_hosts(topology: str, consortium: Consortium, hub: HubAddresses) -> Hosts:
    if topology == "slow_hospitals":
        return _RemoteHospitals(layout=consortium.layout)
    host, networks = (
        RemoteMachine(hub.chain_port, hub.api_port, hub.superlink_port).host,
        consortium.data_folders,
    )
    hospitals = {(name, site): host for name, sites in networks.items() for site in sites}
    return Hosts(networks=dict.fromkeys(networks, host), hospitals=hospitals)


def main(folder: Path, topology: str, target_nats: float) -> None:
    """Play rounds until the loss is reached, and write each one's time since submission and its loss."""
    task, layout = WanTask(folder), RunLayout(folder / f"collegium-{topology}")
    consortium = Consortium.create(task.built, task.networks, layout, folder / "models")
    layout.make()
    rounds = []
    with closing(LocalHub(layout, HubAddresses.allocate())) as hub:
        if TINY:
            # What runs behind a slow link is never a fork, and that includes all hospitals.
            hub.supervisor.share_imports(trains=False)
        hub.start()
        hosts = _place_hosts(topology, consortium, hub.addresses)
        running = DeployedConsortium.start(consortium, hub, hosts, Console(stderr=True), {})
        start_s = time.monotonic()
        for result in running.follow_rounds(running.create_task()):
            rounds.append((time.monotonic() - start_s, loss_nats := task.evaluate(result.model.adapter)))
            if loss_nats <= target_nats:
                break
    (folder / "rounds.json").write_text(json.dumps(rounds))


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2], float(sys.argv[3]))
