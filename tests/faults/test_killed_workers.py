"""kill -9 of the worker at every transaction that it commits in a round, on either side of the commit."""

from pathlib import Path
from typing import Literal

import pytest

from contracts.protocol import settlement
from contracts.protocol.views import calldata
from tests.faults.hub import CLOSED, TASK
from tests.faults.killable import KillPoint
from tests.faults.sampling import sample_cases
from tests.faults.snapshot import PHASE_S, Snapshot, initial_snapshot

CRASH_LOOP_DEADLINE_S = 900.0
MAX_RUNS = 3
"""Attempts to reach a given commit, since runs differ in their number of commits."""


@pytest.mark.timeout(1200)
def test_worker_killed_at_its_first_commit_after_every_restart(initial: Snapshot) -> None:
    with initial.case("kill -9 in each life, after its first commit") as hub:
        hub.next_kill_point = KillPoint(1, "after")
        hub.start_worker(hub.next_kill_point)
        hub.play(lambda: hub.phase() in CLOSED, CRASH_LOOP_DEADLINE_S)
        assert hub.deaths >= 50
        hub.next_kill_point = None
        hub.play_to_the_end()
        initial.assert_consistent(hub)


def test_workers_that_die_at_their_first_commit_pay_everybody_once(tmp_path: Path) -> None:
    pool = 10**21
    with (
        initial_snapshot(tmp_path, None, pool=pool) as initial,
        initial.case("kill -9 in each life, while paying") as hub,
    ):
        hub.start_worker()
        hub.play(lambda: hub.phase() == "attesting")
        hub.next_kill_point = KillPoint(1, "after")
        hub.kill_worker()
        hub.play(lambda: hub.phase() in CLOSED)
        hub.chain.rpc("evm_increaseTime", PHASE_S)
        hub.chain.seal()
        hub.play(lambda: hub.views.read(int, "Treasury", "totalOwed") == 0)
        hub.next_kill_point = None
        hub.play_to_the_end()
        initial.assert_consistent(hub)
        task, token = hub.get(f"/v1/tasks/{TASK}"), hub.views.read(str, "Treasury", "token")
        for node in hub.consortium.nodes.values():
            held = int.from_bytes(
                hub.chain.anvil.call(token, calldata("TestToken", "balanceOf", node.address))
            )
            assert held == settlement.compute_payout(pool, 1, task["points"].get(str(node.group), 0))
        money = task["treasury"]
        assert money["rounds_booked"] == 1
        assert sum(map(int, money["claimed"].values())) + int(money["refunded"]) == pool


@pytest.fixture(scope="session")
def commits(snapshot: Snapshot) -> int:
    """The number of commits that an undisturbed worker makes until the next phase."""
    with snapshot.case("undisturbed") as hub:
        hub.start_worker()
        hub.play(lambda: hub.phase() not in ("", snapshot.phase))
        found = hub.commits()
        hub.play_to_the_end()
        snapshot.assert_consistent(hub)
    return found


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("side", ["before", "after"])
def test_a_worker_killed_at_any_commit(
    snapshot: Snapshot, commits: int, side: Literal["before", "after"]
) -> None:
    assert commits >= 4
    numbers = sample_cases(commits)
    died_at = [number for number in numbers if _dies_at(number, side, snapshot)]
    assert len(died_at) >= len(numbers) // 2


def _dies_at(number: int, side: Literal["before", "after"], snapshot: Snapshot) -> bool:
    """Kill the worker at this commit, and return whether any run reached it.

    Simultaneous changes share a commit, so a run may make fewer commits than the undisturbed one.
    """
    for _ in range(MAX_RUNS):
        with snapshot.case(f"kill -9 {side} a commit, {snapshot.phase}") as hub:
            hub.start_worker(KillPoint(number, side))
            hub.play_to_the_end()
            assert hub.deaths == 1 or hub.commits() < number
            snapshot.assert_consistent(hub)
            if hub.deaths:
                return True
    return False
