"""The chain's node is killed in each phase and restarted from a saved state.

This loses pending transactions, and unsaved blocks that the hub has already indexed.
"""

from collections.abc import Iterator

import pytest

from orchestrator.tasks.tables import WaitRecord
from tests.faults.chain import KillableChain, killable_chain
from tests.faults.hub import PHASES, REBROADCAST_S, RESEND_AFTER_S, Hub, eventually
from tests.faults.sampling import sample_variants
from tests.faults.snapshot import Snapshot, initial_snapshot

TRIES_AGAIN = "iteration failed"
LOST_BLOCKS = (1, 2, 3)


@pytest.fixture(scope="module")
def initial(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Snapshot]:
    """Admitted nodes and a task, on a chain that can be killed."""
    with initial_snapshot(tmp_path_factory.mktemp("faults-chain"), None, killable_chain) as snapshot:
        yield snapshot


@pytest.fixture(scope="module", params=PHASES)
def snapshot(request: pytest.FixtureRequest, initial: Snapshot) -> Iterator[Snapshot]:
    """A round at the start of each phase, before any message of that phase."""
    with initial.at(request.param) as snapshot:
        yield snapshot


def as_killable(snapshot: Snapshot) -> KillableChain:
    assert isinstance(snapshot.chain, KillableChain)
    return snapshot.chain


def finish(snapshot: Snapshot, hub: Hub) -> None:
    """Skip the rebroadcast delay, finish the round, and check the result."""
    hub.pass_time(REBROADCAST_S)
    hub.play_to_the_end()
    assert hub.deaths == 0
    snapshot.assert_consistent(hub)


def test_pending_transactions_are_lost(snapshot: Snapshot) -> None:
    chain = as_killable(snapshot)
    with snapshot.case(f"kill -9 of the chain, transactions wait, {snapshot.phase}") as hub:
        hub.start_worker()
        eventually(lambda: hub.act() or chain.waiting())
        state = chain.save(hub.folder)
        chain.kill()
        # Otherwise the worker might send a transaction before the pool is checked.
        with hub.suspended_worker():
            chain.start(state)
            assert not chain.waiting()
        finish(snapshot, hub)


def test_blocks_are_lost(snapshot: Snapshot) -> None:
    for blocks in sample_variants(LOST_BLOCKS, snapshot.phase):
        lose_blocks(snapshot, blocks)


def lose_blocks(snapshot: Snapshot, blocks: int) -> None:
    """Restart the chain without its newest blocks, which the hub has indexed, and finish the round."""
    chain = as_killable(snapshot)
    name = f"kill -9 of the chain, {blocks} blocks lost, {snapshot.phase}"
    with snapshot.case(name, resend_after_s=RESEND_AFTER_S) as hub:
        hub.start_worker()
        state = chain.save(hub.folder)
        eventually(lambda: hub.act() or chain.waiting())
        for _ in range(blocks):
            eventually(hub.is_up_to_date)
            hub.act()
            chain.seal()
        eventually(hub.is_up_to_date)
        chain.kill()
        chain.start(state)
        finish(snapshot, hub)


def count_failures(hub: Hub) -> int:
    """Return how many of the worker's iterations have failed."""
    return (hub.folder / "worker.log").read_text().count(TRIES_AGAIN)


def test_chain_is_temporarily_down(snapshot: Snapshot) -> None:
    chain = as_killable(snapshot)
    with snapshot.case(f"kill -9 of the chain, gone for a while, {snapshot.phase}") as hub:
        hub.start_worker()
        eventually(hub.is_up_to_date)
        state = chain.save(hub.folder)
        chain.kill()
        eventually(lambda: count_failures(hub))
        # The API goes on without the chain.
        hub.act()
        assert hub.sent or snapshot.phase == "opening"
        commits, failures = hub.commits(), count_failures(hub)
        eventually(lambda: count_failures(hub) >= failures + 2)
        # The worker only records that the task waits.
        assert all(WaitRecord.__tablename__ in tables for tables in hub.journal("commits")[commits:])
        chain.start(state)
        finish(snapshot, hub)
