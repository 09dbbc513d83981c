"""Network partitions between an NVFlare server and its hospitals in the middle of a round.

A host that is cut off gets neither responses nor errors, and no process is restarted.
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from subprocess import Popen
from typing import Any

import pytest

from tests.support.federation import SITES, Federation, provision
from tests.support.flower_rig import until
from tests.support.local_world import make_world, start
from tests.support.network_hosts import NetworkHosts
from tier_local.common.report import JobStage

pytestmark = [pytest.mark.usefixtures("namespaces"), pytest.mark.timeout(600)]

NETWORK = "network"
STEPS = 300
"""Enough steps that training is still running when the host is cut off."""
DEADLINE_S = 200.0


@dataclass(frozen=True)
class SplitNetwork:
    """A federation, and the hosts on which it runs."""

    hosts: NetworkHosts
    federation: Federation
    folder: Path

    def begin_round(self, name: str) -> "Round":
        """Start a round that needs one hospital. The server must notice by itself that the other is gone."""
        network = self.federation.network_file(f"{name}.json", min_sites=1)
        out = self.folder / name
        arguments = self.federation.world.job("train", out, "--purpose", name)
        arguments[arguments.index("--network") + 1] = str(network)
        with self.hosts[NETWORK].entered():
            return Round(start(arguments), out)


@dataclass(frozen=True)
class Round:
    """A running inner round."""

    process: "Popen[str]"
    folder: Path

    def report(self) -> dict[str, Any]:
        """Wait for the round to succeed, and return its report."""
        _, output = self.process.communicate(timeout=DEADLINE_S)
        assert self.process.returncode == 0, output
        report: dict[str, Any] = json.loads((self.folder / "report.json").read_bytes())
        return report


@pytest.fixture(scope="module")
def split(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SplitNetwork]:
    folder = tmp_path_factory.mktemp("hosts")
    world = make_world(folder).with_steps(STEPS)
    with NetworkHosts.create(NETWORK, *SITES) as hosts:
        federation = provision(world, server_host=hosts[NETWORK].address)
        try:
            with hosts[NETWORK].entered():
                federation.start("server")
                until(federation.server_listens, DEADLINE_S, "the server")
            for site in SITES:
                with hosts[site].entered():
                    federation.start(site)
            with hosts[NETWORK].entered():
                until(lambda: federation.connected_sites() == list(SITES), DEADLINE_S, "both sites")
            yield SplitNetwork(hosts, federation, folder)
            assert all(process.poll() is None for process in federation.processes.values())
        finally:
            federation.stop()


def is_training(split: SplitNetwork, site: str) -> bool:
    progress = split.federation.read_progress(site)
    return progress is not None and progress.stage is JobStage.TRAINING and 0 < progress.done < progress.total


def test_a_hospital_that_is_cut_off_in_mid_round_is_left_out_and_comes_back(split: SplitNetwork) -> None:
    without = split.begin_round("without")
    until(lambda: is_training(split, "hospital-2"), DEADLINE_S, "hospital-2 to train")
    split.hosts.cut("hospital-2")
    report = without.report()
    assert (report["sites"], report["sites_left_out"]) == (1, {"hospital-2": "no reply"})

    split.hosts.heal("hospital-2")
    until(lambda: split.hosts.has_caught_up("hospital-2"), DEADLINE_S, "TCP to recover")
    report = split.begin_round("with").report()
    assert (report["sites"], report["sites_left_out"]) == (2, {})
