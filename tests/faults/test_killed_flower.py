"""Coordinator, SuperLink, SuperNode and what answers its messages are killed in each phase of a round over
real Flower daemons.
"""

import os
import signal

import pytest

from tests.faults.consortium import NODES, Consortium, consortium
from tests.faults.hub import PHASES
from tests.faults.snapshot import Scene
from tests.support.flower_rig import SUPERLINK


def kill_coordinator(everything: Consortium) -> None:
    for pid in everything.rig.coordinator_pids():
        os.kill(pid, signal.SIGKILL)


def kill_superlink(everything: Consortium) -> None:
    everything.rig.kill(SUPERLINK)
    everything.rig.start_superlink()


def kill_supernode(everything: Consortium) -> None:
    everything.rig.kill(NODES[0].name)
    everything.start_node(NODES[0])


def kill_answer(everything: Consortium) -> None:
    # The one that is at a message, if there is one now.
    os.kill(everything.rig.answering_pids(NODES[0].name)[-1], signal.SIGKILL)


VICTIMS = {
    "coordinator": kill_coordinator,
    "SuperLink": kill_superlink,
    "SuperNode": kill_supernode,
    "process of a message": kill_answer,
}
AT_THE_NODE = ("SuperNode", "process of a message")
JOB_OF_PHASE = {"training": "train", "committing": "evaluate"}


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("victim", VICTIMS)
def test_a_daemon_killed_in_each_phase(two_networks: Scene, victim: str) -> None:
    with consortium(two_networks, f"kill -9 of the {victim}, every phase") as everything:
        hub = everything.hub
        for phase in PHASES:
            everything.play(lambda phase=phase: hub.round() is not None and hub.phase() == phase)
            if job := JOB_OF_PHASE.get(phase):
                # In the middle of the work; the chain stands still meanwhile.
                everything.wait(lambda job=job: job in everything.jobs(NODES[0]))
            everything.wait(everything.is_up)
            VICTIMS[victim](everything)
        everything.play(lambda: hub.phase() == "final")
        hub.play_to_the_end()
        assert hub.deaths == hub.api_deaths == 0
        two_networks.require_whole(hub)
        for network in NODES:
            # A node whose work was killed with it does it again; nobody does what it has an answer for.
            again = int(victim in AT_THE_NODE and network == NODES[0])
            jobs = everything.jobs(network)
            assert 1 <= jobs.count("train") <= 1 + again
            # Once to score and once to attest, and there is a kill in either phase.
            assert 1 <= jobs.count("evaluate") <= 2 * (1 + again)
