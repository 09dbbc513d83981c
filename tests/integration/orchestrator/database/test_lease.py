"""The worker lease: only its holder acts, and a worker that lost it does nothing more."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from contracts.api.ledger import IntentStatus
from contracts.protocol.events import TaskCreated
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.database.lease import LeaseLostError, claim_lease
from orchestrator.database.tables import Lease
from orchestrator.worker.loop import Worker
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import LEASE_S, Rig

pytestmark = pytest.mark.both_databases


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


@pytest.fixture
def workers(rig: Rig) -> Iterator[tuple[Worker, Worker]]:
    pair = rig.new_worker_among_others("first"), rig.new_worker_among_others("second")
    yield pair
    for worker in pair:
        assert worker.coordinators is not None
        worker.coordinators.close()


def test_only_the_holder_acts_and_another_worker_takes_over_on_expiry(
    rig: Rig, workers: tuple[Worker, Worker]
) -> None:
    first, second = workers
    rig.execute_create_task()
    first.run_once()
    assert rig.chain.pool_size == 1
    rig.chain.forget_pool()
    rig.clock.unix_s += LEASE_S - 1
    second.run_once()
    assert rig.chain.pool_size == 0, "the first one's lease has not run out"
    rig.clock.unix_s += 1
    second.run_once()
    assert rig.chain.pool_size == 1
    rig.chain.mine()
    rig.step_until(lambda: rig.chain.state.tasks)
    assert sum(isinstance(event, TaskCreated) for event in rig.chain.all_events) == 1


def test_dead_worker_with_a_fast_clock_is_logged_and_not_waited_for(
    rig: Rig, workers: tuple[Worker, Worker], caplog: pytest.LogCaptureFixture
) -> None:
    first, second = (worker.lease for worker in workers)
    assert first is not None
    assert second is not None
    # While it lives, it keeps the lease.
    for _ in range(4):
        rig.clock.unix_s += 3_600 + LEASE_S - 1
        assert first.hold()
        rig.clock.unix_s -= 3_600
        assert not second.hold()
    rig.clock.unix_s += LEASE_S
    assert second.hold()
    assert len(re.findall(r"first .*\b3600 s ahead.* second", caplog.text)) == 1


def test_worker_whose_lease_expired_writes_and_sends_nothing(
    rig: Rig, workers: tuple[Worker, Worker]
) -> None:
    first, second = workers
    rig.execute_create_task()
    first.run_once()
    rig.chain.forget_pool()
    rig.clock.unix_s += LEASE_S
    second.run_once()
    rig.chain.forget_pool()
    rig.chain.mine()
    # It wakes up in the middle of an iteration, after the lease check.
    for act in (first.indexer.run_once, first.outbox.run_once):
        with pytest.raises(LeaseLostError):
            act()
    assert rig.chain.pool_size == 0
    first.run_once()
    assert rig.chain.pool_size == 0
    rig.clock.unix_s += 5
    second.run_once()
    assert rig.chain.pool_size == 1


def test_alternating_workers_put_every_intent_on_chain_once(rig: Rig, workers: tuple[Worker, Worker]) -> None:
    rig.execute_create_task()
    for step in range(12):
        # An inactive worker loses the lease; here the two keep losing it to each other.
        rig.clock.unix_s += LEASE_S
        workers[step % 2].run_once()
        workers[step % 2].run_once()
        rig.chain.mine()
    assert sum(isinstance(event, TaskCreated) for event in rig.chain.all_events) == 1
    with rig.database.read() as unit:
        statuses = {intent.status for intent in unit[OutboxRepository].settled_from_block(0)}
    assert statuses == {IntentStatus.FINAL}


def test_restarted_worker_does_not_wait_for_its_own_lease(rig: Rig) -> None:
    first = rig.new_worker_among_others("hub")
    first.run_once()
    again = rig.new_worker_among_others("hub")
    assert again.lease is not None
    assert first.lease is not None
    assert again.lease.hold()
    with pytest.raises(LeaseLostError), rig.database.read() as unit:
        first.lease.require(unit)
    assert not first.lease.hold(), "the one that was there before waits like any other"
    for worker in (first, again):
        assert worker.coordinators is not None
        worker.coordinators.close()


def test_stopping_worker_releases_the_lease(rig: Rig, workers: tuple[Worker, Worker]) -> None:
    first, second = workers
    assert first.lease is not None
    assert second.lease is not None
    assert first.lease.hold()
    assert not second.lease.hold()
    first.lease.release()
    assert second.lease.hold()
    first.lease.release()
    with rig.database.read() as unit:
        second.lease.require(unit)


@pytest.mark.parametrize(
    ("known", "fence", "wanted"),
    [
        (None, None, Lease("a", 1, 115)),
        (Lease("a", 4, 200), 4, Lease("a", 4, 115)),
        (Lease("a", 4, 50), 4, Lease("a", 4, 115)),
        (Lease("b", 4, 101), None, None),
        (Lease("b", 4, 101), 3, None),
        (Lease("b", 4, 100), 3, Lease("a", 5, 115)),
        (Lease("a", 4, 200), None, Lease("a", 5, 115)),
        (Lease("a", 4, 200), 3, None),
    ],
)
def test_claim_lease_rules(known: Lease | None, fence: int | None, wanted: Lease | None) -> None:
    assert claim_lease(known, "a", fence, now_unix_s=100, duration_s=15) == wanted
