"""Coordinator, SuperLink, SuperNode and message handler are killed in each phase, on real Flower daemons."""

import os
import signal

import pytest

from tests.faults.consortium import NODES, Consortium, consortium
from tests.faults.hub import PHASES
from tests.faults.snapshot import Snapshot
from tests.support.flower_rig import SUPERLINK


def kill_coordinator(deployed: Consortium) -> None:
    for pid in deployed.rig.coordinator_pids():
        os.kill(pid, signal.SIGKILL)


def kill_superlink(deployed: Consortium) -> None:
    deployed.rig.kill(SUPERLINK)
    deployed.rig.start_superlink()


def kill_supernode(deployed: Consortium) -> None:
    deployed.rig.kill(NODES[0].name)
    deployed.start_node(NODES[0])


def kill_message_handler(deployed: Consortium) -> None:
    # Its worker, if it has one yet.
    os.kill(deployed.rig.message_handler_pids(NODES[0].name)[:2][-1], signal.SIGKILL)


def kill_inner_worker(deployed: Consortium) -> None:
    os.kill(deployed.rig.message_handler_pids(NODES[0].name)[-1], signal.SIGKILL)


VICTIMS = {
    "coordinator": kill_coordinator,
    "SuperLink": kill_superlink,
    "SuperNode": kill_supernode,
    "process of a message": kill_message_handler,
    "process of a job": kill_inner_worker,
}
AT_THE_NODE = ("SuperNode", "process of a message", "process of a job")
JOB_OF_PHASE = {"training": "train", "committing": "evaluate"}


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("victim", VICTIMS)
def test_a_daemon_killed_in_each_phase(two_networks: Snapshot, victim: str) -> None:
    with consortium(two_networks, f"kill -9 of the {victim}, every phase") as deployed:
        hub = deployed.hub
        for phase in PHASES:
            deployed.play(lambda phase=phase: hub.round() is not None and hub.phase() == phase)
            if job := JOB_OF_PHASE.get(phase):
                # In the middle of the work; the chain stands still meanwhile.
                deployed.wait(lambda job=job: job in deployed.jobs(NODES[0]))
            deployed.wait(deployed.is_up)
            VICTIMS[victim](deployed)
        deployed.play(lambda: hub.phase() == "final")
        hub.play_to_the_end()
        assert hub.deaths == hub.api_deaths == 0
        two_networks.assert_consistent(hub)
        for network in NODES:
            # A node repeats work that was killed, but never work whose reply it has stored.
            again = int(victim in AT_THE_NODE and network == NODES[0])
            jobs = deployed.jobs(network)
            assert 1 <= jobs.count("train") <= 1 + again
            # Once to score and once to attest, and there is a kill in either phase.
            assert 1 <= jobs.count("evaluate") <= 2 * (1 + again)
