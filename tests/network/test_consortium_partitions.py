"""Network partitions while a task runs, with the hub, each network and each hospital on its own host.

A host that is cut off gets neither responses nor errors. During training, a hospital is cut off until its
network has proposed without it. During scoring, the hub is cut off until every node has noticed. Nothing is
restarted, the hospital must take part in the next round, and the task must finish correctly.
"""

import json
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
from rich.console import Console

from contracts.api.rounds import RoundResponse
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import ROUND_POINTS
from deploy.consortium.deployed.consortium import DeployedConsortium
from deploy.consortium.deployed.hosts import Host, Hosts
from deploy.consortium.deployed.hub import LocalHub
from deploy.consortium.deployed.services import HubAddresses
from deploy.consortium.deployed.supervisor import contain_processes
from deploy.consortium.layout import RunLayout
from deploy.demo.profile import TINY
from tests.support import network_hosts
from tests.support.consortium import create_demo_consortium
from tests.support.deployed_rounds import hold_site
from tests.support.network_hosts import NetworkHosts
from tests.support.paths import REPOSITORY
from tier_local.common.network import Network
from tier_local.nvflare.provisioning.hospital import HospitalSettings
from tier_local.nvflare.runners.network_status import get_network_status
from tier_local.site.settings import SiteFile

pytestmark = [pytest.mark.usefixtures("namespaces", "forks"), pytest.mark.timeout(1500)]

HUB = "hub"
NETWORKS = NORTH, SOUTH = "north", "south"
HOSPITAL = TINY.hospitals[-1]
PROFILE = replace(TINY, networks=NETWORKS).with_terms(rounds=2, min_seats=2, training_s=900, committing_s=900)
TASK = 1
STEP_S = 400.0
CONNECTION_FAILED = "Connection attempt failed"
RESTARTED = "; restarting in"


@dataclass(frozen=True)
class Run:
    """A running consortium, and its hosts. The test is on the hub's host."""

    hosts: NetworkHosts
    consortium: DeployedConsortium
    hub: LocalHub

    def until(self, condition: Callable[[], bool], what: str) -> None:
        self.hub.supervisor.wait_for(condition, what, STEP_S)

    def read_round(self, number: int) -> RoundResponse:
        self.until(lambda: self.hub.client.round(TASK, number) is not None, f"round {number}")
        found = self.hub.client.round(TASK, number)
        assert found is not None
        return found

    def read_site_file(self, network: str) -> SiteFile:
        return HospitalSettings.read(self.hub.layout.hospital_settings(network, HOSPITAL)).site_file()

    def has_sealed(self, network: str) -> bool:
        return network in map(self.consortium.nodes.get, self.read_round(1).sealed)

    def wait_for_report(self, network: str, number: int) -> Any:
        """Return the report of a network's proposal, once its seal is opened."""
        self.until(lambda: self.read_round(number).phase > Phase.OPENING, f"the proposals of round {number}")
        proposals = {self.consortium.nodes[each.node]: each for each in self.read_round(number).proposals}
        name = proposals[network].report_digest.removeprefix("0x")
        return json.loads((self.hub.layout.artifacts / name[:2] / name).read_bytes())

    def has_all_hospitals(self, network: str) -> bool:
        with self.hosts[network].entered():
            status = get_network_status(Network.read(self.hub.layout.node_settings(network)))
        return all(site.problem is None for site in status.sites)

    def count_in_log(self, network: str, text: str) -> int:
        return (self.hub.layout.logs / f"node-{network}.log").read_text(errors="replace").count(text)


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Run]:
    monkeypatch.setenv("PYTHONPATH", str(REPOSITORY))
    (layout := RunLayout(tmp_path / "run")).make()
    consortium = create_demo_consortium(PROFILE, layout, tmp_path / "models")
    # There is no reply timeout, so a server must notice by itself that a hospital is gone.
    lenient = {name: each.model_copy(update={"min_sites": 1}) for name, each in consortium.networks.items()}
    hospitals = {(name, each): f"{name}-{each}" for name in NETWORKS for each in PROFILE.hospitals}
    with NetworkHosts.create(HUB, *NETWORKS, *hospitals.values()) as hosts, hosts[HUB].entered():
        placed = Hosts(
            hub=convert_host(hosts[HUB]),
            networks={name: convert_host(hosts[name]) for name in NETWORKS},
            hospitals={names: convert_host(hosts[name]) for names, name in hospitals.items()},
        )
        addresses = HubAddresses.allocate(placed.hub, proxy=True)
        with contain_processes(), closing(LocalHub(layout, addresses)) as hub:
            hub.start()
            consortium = replace(consortium, networks=lenient)
            yield Run(hosts, DeployedConsortium.start(consortium, hub, placed, Console(), {}), hub)


def convert_host(host: network_hosts.Host) -> Host:
    return Host(host.address, (sys.executable, "-P", "-m", network_hosts.__name__, host.namespace_file))


def test_task_completes_despite_network_partitions(run: Run) -> None:
    hosts, victim = run.hosts, f"{NORTH}-{HOSPITAL}"
    with hold_site(run.read_site_file(NORTH)) as is_held:
        assert run.consortium.create_task() == TASK
        run.until(is_held, f"{victim} to train")
        hosts.cut(victim)
    run.until(lambda: run.has_sealed(SOUTH), f"{SOUTH} to propose")

    with hold_site(run.read_site_file(SOUTH)) as is_held:
        run.until(is_held, f"{SOUTH} to evaluate")
        complaints = {name: run.count_in_log(name, CONNECTION_FAILED) for name in NETWORKS}
        hosts.cut(HUB)
    report = run.wait_for_report(NORTH, 1)
    assert report["sites"] == 1
    assert HOSPITAL not in json.dumps(report)
    assert run.read_round(1).phase is Phase.COMMITTING

    hosts.heal(victim)
    run.until(
        lambda: all(run.count_in_log(name, CONNECTION_FAILED) > complaints[name] for name in NETWORKS),
        "the nodes to notice",
    )
    run.until(lambda: hosts.has_caught_up(victim) and run.has_all_hospitals(NORTH), f"{victim} to be back")
    hosts.heal(HUB)
    report = run.wait_for_report(NORTH, 2)
    assert report["sites"] == 2

    first, _ = run.consortium.follow_rounds(TASK)
    assert first.phase is Phase.FINAL
    run.hub.run_command(*run.hub.verify_arguments(TASK))
    for closed in run.hub.client.rounds(TASK):
        assert sum(each.points for each in closed.points) <= ROUND_POINTS
        assert not closed.faults
    assert run.hub.run_command("hub", "projection")["block"] > 0
    run.hub.supervisor.check()
    assert not any(run.count_in_log(name, RESTARTED) for name in NETWORKS)
