"""Network partitions while a task runs, with the hub, each network and each hospital on its own host.

`collegium demo` starts the processes on each host, with deployed federations. During training, a hospital is
cut off until its network has proposed without it. During scoring, the hub is cut off until every node has
noticed. Nothing is restarted, and the task must still finish correctly.
"""

import json
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from rich.console import Console

from collegium.client.api import Client
from collegium.common.hub_errors import HubError
from collegium.common.system.processes import MARK_VARIABLE, ProcessTree
from contracts.protocol.settlement import ROUND_POINTS
from deploy.consortium.deployed.consortium import LocalDeployment
from deploy.consortium.deployed.hosts import Host, Hosts
from deploy.consortium.deployed.services import BIN, common_environment, hub_environment
from deploy.consortium.layout import RunLayout
from deploy.demo.profile import NETWORK_NAMES, TINY
from deploy.demo.report import DemoReport
from deploy.demo.run import DemoOptions, run_demo
from tests.support import network_hosts
from tests.support.flower_rig import until
from tests.support.network_hosts import NetworkHosts
from tests.support.node_settings import set_settings, settings_in

pytestmark = [pytest.mark.usefixtures("namespaces"), pytest.mark.timeout(1500)]

HUB = "hub"
REPLY_TIMEOUT_S = 90
"""How long a network waits for an optional hospital."""
STEP_S = 400.0
END_S = 1_000.0
CONNECTION_FAILED = "Connection attempt failed"
RESTARTED = "; restarting in"


@dataclass(frozen=True)
class Run:
    """A demo that runs in the background."""

    hosts: NetworkHosts
    job: LocalDeployment
    layout: RunLayout
    ended: "Future[DemoReport]"

    def until(self, condition: Callable[[], object], what: str) -> None:
        """Wait for a condition, and fail early if the run ends first."""

        def holds() -> object:
            if self.ended.done() and not condition():
                raise AssertionError(f"the run is over: {self.ended.result()}")
            return condition()

        until(holds, STEP_S, what)

    def round(self) -> dict[str, Any]:
        """The round as the hub shows it; empty before there is one."""
        token = self.layout.tokens / "admin"
        if not token.exists():
            return {}
        hub = Client(self.job.hub.addresses.hub_url, token.read_text().strip())
        with self.hosts[HUB].entered(), hub, suppress(HubError):
            return hub.get("/v1/tasks/1/rounds/1")
        return {}

    def artifact(self, digest: str) -> Path:
        """Where the hub keeps an artifact."""
        name = digest.removeprefix("0x")
        return self.layout.artifacts / name[:2] / name

    def site_file(self, network: str, hospital: str, name: str) -> Path:
        """Return the path of a status file of a hospital's current job."""
        return self.layout.federation(network) / hospital / name

    def is_evaluating(self) -> bool:
        """Return whether any hospital is evaluating adapters."""
        files = (
            self.site_file(network, hospital, "progress.json")
            for network in NETWORK_NAMES
            for hospital in TINY.hospitals
        )
        return any(json.loads(file.read_bytes())["stage"] == "evaluating" for file in files if file.exists())

    def network_that_proposes_and_votes(self) -> str:
        """Return a network with both roles; one exists, as four networks share five roles."""
        drawn = self.round()
        both = set(drawn["proposers"]) & set(drawn["voters"])
        return next(name for name in NETWORK_NAMES if self.node_address(name) in both)

    def node_address(self, network: str) -> str:
        """The account of a network's node."""
        address: str = settings_in(self.layout.node_settings(network))["address"]
        return address

    def find_proposal(self, network: str) -> Any:
        """Return a network's proposal, or None before its seal is opened."""
        address = self.node_address(network)
        return next((each for each in self.round()["proposals"] if each["node"] == address), None)

    def collegium(self, *arguments: str) -> Any:
        """Run a command on the hub's host and return its ``data``."""
        with self.hosts[HUB].entered():
            done = subprocess.run(
                [BIN / "collegium", *arguments, "--json"],
                env=common_environment() | hub_environment(self.layout),
                capture_output=True,
                timeout=STEP_S,
                check=False,
            )
        assert done.returncode == 0, done.stdout
        return json.loads(done.stdout)["data"]

    def node_log(self, network: str) -> str:
        return (self.layout.logs / f"node-{network}.log").read_text(errors="replace")

    def allow_missing_sites(self) -> None:
        """Configure each network to need one hospital, and to wait a limited time for the other."""
        for name in NETWORK_NAMES:
            file = self.layout.node_settings(name)
            self.until(file.exists, f"the file of {name}")
            lenient = {"min_sites": 1, "reply_timeout_seconds": REPLY_TIMEOUT_S}
            set_settings(file, network=settings_in(file)["network"] | lenient)


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Run]:
    """A started demo with each party on its own host."""
    layout = RunLayout(tmp_path / "run")
    layout.make()
    hospitals = {
        (name, hospital): host_name(name, hospital) for name in NETWORK_NAMES for hospital in TINY.hospitals
    }
    with (
        NetworkHosts.create(HUB, *NETWORK_NAMES, *hospitals.values()) as hosts,
        ProcessTree(grace_seconds=5.0) as tree,
        (tmp_path / "demo.log").open("w") as log,
        ThreadPoolExecutor(1) as executor,
    ):
        monkeypatch.setenv(MARK_VARIABLE, tree.environment()[MARK_VARIABLE])
        # The demo itself is at the hub.
        demo_hosts = Hosts(
            hub=Host(hosts[HUB].address),
            networks={name: _host(hosts[name]) for name in NETWORK_NAMES},
            hospitals={names: _host(hosts[name]) for names, name in hospitals.items()},
        )
        with hosts[HUB].entered():
            job = LocalDeployment(layout, proxy=True, hosts=demo_hosts, console=Console(file=log))
        try:
            ended = executor.submit(
                _on, hosts[HUB], partial(run_demo, TINY, DemoOptions(tmp_path / "models"), job)
            )
            yield Run(hosts, job, layout, ended)
        finally:
            job.hub.close()


def test_task_completes_despite_network_partitions(run: Run) -> None:
    hosts = run.hosts
    run.allow_missing_sites()
    run.until(lambda: run.round().get("phase") == "training", "the training")
    network, hospital = run.network_that_proposes_and_votes(), TINY.hospitals[-1]
    host = host_name(network, hospital)

    run.until(run.site_file(network, hospital, "progress.json").exists, f"{host} to be at work")
    hosts.cut(host)
    run.until(lambda: run.find_proposal(network) is not None, f"{network} to propose without {host}")
    report = json.loads(run.artifact(run.find_proposal(network)["report_digest"]).read_bytes())
    assert (report["sites"], report["sites_left_out"]) == (len(TINY.hospitals) - 1, {hospital: "no reply"})
    hosts.heal(host)

    run.until(run.is_evaluating, "a hospital to evaluate")
    assert run.round()["phase"] == "committing"
    complaints = {name: run.node_log(name).count(CONNECTION_FAILED) for name in NETWORK_NAMES}
    hosts.cut(HUB)
    for name, before in complaints.items():
        run.until(
            lambda name=name, before=before: run.node_log(name).count(CONNECTION_FAILED) > before,
            f"{name} to notice",
        )
    hosts.heal(HUB)

    ended = run.ended.result(END_S)
    (closed,) = ended.rounds
    assert closed.phase.label == "final"
    assert sum(ended.points.values()) <= ROUND_POINTS
    assert not closed.faults
    assert run.collegium("hub", "projection")["block"] > 0
    run.until(lambda: hosts.has_caught_up(host), f"{host} to have caught up")
    run.job.hub.supervisor.check()
    assert not any(RESTARTED in run.node_log(name) for name in NETWORK_NAMES)


def host_name(network: str, hospital: str) -> str:
    return f"{network}-{hospital}"


def _host(host: network_hosts.Host) -> Host:
    """Convert a namespace host to the demo's ``Host``."""
    return Host(host.address, ("nsenter", f"--net={host.namespace_file}", "--"))


def _on(host: network_hosts.Host, work: Callable[[], DemoReport]) -> DemoReport:
    with host.entered():
        return work()
