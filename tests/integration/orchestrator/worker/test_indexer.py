"""The projection matches the chain after restarts, failures and reorganisations."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from sqlalchemy import select

from contracts.api.ledger import IntentStatus
from contracts.protocol.events import NodeDismissed, Proposed, RoundRequested, TaskCreated
from contracts.protocol.governance_actions import Pause, VoidRound, Waive
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.ports import Advance, ChainError, ExecuteAction, IndexedEvent
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import Projected
from orchestrator.chain.projection.tables import PROJECTION_TABLES
from orchestrator.events.queries import StreamRepository
from orchestrator.worker import indexer
from orchestrator.worker.indexer import RESTORED_AFTER_S, Indexer
from tests.support.databases import Databases, all_rows, statements
from tests.support.orchestrator_double_rig import DEPLOYMENT, DOMAIN, RULES, Rig
from tests.support.orchestrator_rig import ADMIN, BY_ADDRESS, NETWORKS, task_terms


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


def projection(rig: Rig) -> object:
    """Return all rows of the projection's tables."""
    with rig.database.read() as unit:
        session = unit[ProjectionRepository]._session
        return {
            table.name: session.execute(select(table).order_by(*table.primary_key)).all()
            for table in PROJECTION_TABLES
        }


def projection_from_scratch(rig: Rig, folder: Path) -> object:
    """Return the projection as indexed by a fresh hub."""
    folder.mkdir(exist_ok=True)
    fresh = Rig(folder)
    Indexer(fresh.database, rig.chain, rig.clock, 1, RULES.confirmations).run_once()
    found = projection(fresh)
    fresh.close()
    return found


def test_an_index_from_scratch_is_the_same(rig: Rig, tmp_path: Path) -> None:
    rig.start_task()
    rig.play_round(1)
    assert projection(rig) == projection_from_scratch(rig, tmp_path / "fresh")


def test_an_index_from_scratch_after_faults_pauses_and_waivers_is_the_same(rig: Rig, tmp_path: Path) -> None:
    rig.start_task_with_money(rounds=4)
    rig.propose_all()
    rig.commit_all()
    revealing = rig.round_in("revealing")
    for node in revealing["voters"][1:]:
        rig.post("/v1/tasks/1/rounds/1/reveals", BY_ADDRESS[node].reveal(revealing))
    rig.step()
    rig.chain.mine(seconds=100)
    rig.attest_all()
    rig.round_in("final")
    rig.round_in("training", 2)
    rig.execute_action(Pause(task=1))
    rig.round_in("aborted", 2)
    rig.execute_action(Waive(task=1, round=1, node=revealing["voters"][0]))
    rig.execute_action(VoidRound(task=1, round=1))
    assert projection(rig) == projection_from_scratch(rig, tmp_path / "fresh")


def test_reorged_messages_are_resent_with_the_same_bytes(rig: Rig, tmp_path: Path) -> None:
    rig.start_task()
    state = rig.round_in("training")
    node = BY_ADDRESS[state["proposers"][0]]
    rig.put(node.adapter(1))
    rig.post("/v1/tasks/1/rounds/1/proposals", node.proposal(DOMAIN, state))
    rig.step()
    with rig.database.read() as unit:
        (before,) = [each for each in unit[OutboxRepository].settled_from_block(1) if "proposal" in each.key]
    assert len(rig.get("/v1/tasks/1/rounds/1")["sealed"]) == 1

    rig.chain.reorganise(1)
    rig.worker.indexer.run_once()
    assert rig.get("/v1/tasks/1/rounds/1")["sealed"] == []
    rig.step_until(lambda: rig.get("/v1/tasks/1/rounds/1")["sealed"])

    with rig.database.read() as unit:
        after = unit[OutboxRepository].by_id(before.id)
        assert any(each.kind == "chain.reorganised" for each in unit[StreamRepository].newest(ADMIN, 50))
    assert after is not None
    assert (after.status, after.transaction_hash) == (IntentStatus.MINED, before.transaction_hash)
    assert sum(isinstance(event, Proposed) for event in rig.chain.all_events) == 1
    assert projection(rig) == projection_from_scratch(rig, tmp_path / "fresh")


def test_message_for_the_old_fork_is_not_applied_to_the_new_one(rig: Rig) -> None:
    rig.start_task()
    rig.propose_all()
    old = rig.round_in("committing")
    # Back to before the draw: the new draw has another context.
    with rig.database.read() as unit:
        (drawn,) = [
            intent
            for intent in unit[OutboxRepository].settled_from_block(1)
            if intent.key == "advance:1:1:requested"
        ]
    assert drawn.block_number is not None
    rig.chain.reorganise(rig.chain.head().number - drawn.block_number + 1)
    new = rig.round_in("training")
    assert new["context"] != old["context"]
    for _ in range(10):
        rig.step()
    assert rig.get("/v1/tasks/1/rounds/1")["sealed"] == []
    closed = rig.play_round(1)
    assert len(closed["proposals"]) == 3


def test_task_whose_creation_was_reorged_is_created_once(rig: Rig) -> None:
    rig.execute_create_task()
    rig.step_until(lambda: rig.chain.state.tasks)
    rig.step()
    rig.chain.reorganise(rig.chain.head().number)
    rig.step_until(lambda: rig.chain.state.tasks)
    for _ in range(5):
        rig.step()
    assert sum(isinstance(event, TaskCreated) for event in rig.chain.all_events) == 1


@pytest.mark.parametrize("forgets", [False, True], ids=["pool kept", "pool lost"])
def test_approvals_that_come_back_with_their_task_still_count(
    rig: Rig, tmp_path: Path, forgets: bool
) -> None:
    rig.start_task()
    rig.step_until(lambda: len(rig.chain.state.tasks[1].approved) == len(NETWORKS))
    with rig.database.read() as unit:
        (created,) = [
            each
            for each in unit[OutboxRepository].settled_from_block(1)
            if isinstance(each.call, ExecuteAction)
        ]
    assert created.block_number is not None
    rig.step()
    rig.chain.reorganise(rig.chain.head().number - created.block_number + 1)
    if forgets:
        rig.chain.forget_pool()
    rig.step_until(lambda: rig.chain.state.tasks and len(rig.chain.state.tasks[1].approved) == len(NETWORKS))
    rig.play_round(1)
    assert not rig.get("/v1/intents?status=refused")["items"]
    assert projection(rig) == projection_from_scratch(rig, tmp_path / "fresh")


def test_approval_tried_before_the_reorg_is_indexed_waits(rig: Rig) -> None:
    rig.admit_networks()
    rig.execute_create_task()
    rig.step_until(lambda: rig.chain.state.tasks)
    rig.worker.run_once()
    node = NETWORKS[0]
    body = node.approval(DEPLOYMENT, 1, task_terms().digest, rig.clock.unix_s + 10_000)
    rig.post("/v1/tasks/1/approvals", body)
    with rig.database.read() as unit:
        (created,) = [
            each
            for each in unit[OutboxRepository].settled_from_block(1)
            if isinstance(each.call, ExecuteAction)
        ]
    assert created.block_number is not None
    rig.chain.reorganise(rig.chain.head().number - created.block_number + 1)
    rig.chain.forget_pool()
    assert not rig.chain.state.tasks
    # The outbox runs first, so it queries a different fork than the one that was indexed.
    rig.worker.outbox.run_once(finalises=False)
    assert not rig.get("/v1/intents?status=refused")["items"]
    rig.step_until(lambda: rig.chain.state.tasks and rig.chain.state.tasks[1].approved)
    rig.step()
    assert rig.get("/v1/tasks/1")["approved"] == [node.address]
    assert not rig.get("/v1/intents?status=refused")["items"]


def test_reorganisation_of_only_empty_blocks(rig: Rig, tmp_path: Path) -> None:
    rig.start_task()
    rig.round_in("training")
    rig.chain.mine(3)
    rig.worker.run_once()
    rig.chain.reorganise(2)
    rig.step()
    assert projection(rig) == projection_from_scratch(rig, tmp_path / "fresh")
    assert sum(isinstance(event, RoundRequested) for event in rig.chain.all_events) == 1


def test_reorg_during_a_read_changes_nothing(rig: Rig) -> None:
    rig.admit_networks()
    rig.worker.indexer.run_once()
    rig.chain.mine(2)
    before = projection(rig)
    honest, asked = rig.chain.block, []

    def moving(number: int) -> object:
        asked.append(number)
        block = honest(number)
        return block if len(asked) < 4 else replace(block, hash="0x" + "99" * 32)

    rig.chain.block = moving  # type: ignore[assignment, method-assign]
    with pytest.raises(ChainError):
        rig.worker.indexer.run_once()
    assert projection(rig) == before
    rig.chain.block = honest  # type: ignore[method-assign]
    rig.worker.indexer.run_once()
    assert projection(rig) != before


def reorganisations(rig: Rig) -> int:
    with rig.database.read() as unit:
        return sum(each.kind == "chain.reorganised" for each in unit[StreamRepository].newest(ADMIN, 1000))


def test_a_head_that_lags_is_waited_for(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    rig.admit_networks()
    rig.chain.mine(3)
    indexer = rig.worker.indexer
    indexer.run_once()
    before = projection(rig)
    lagging = rig.chain.block(rig.chain.head().number - 2)
    for _ in range(3):
        # The head recovers in between, so that the waits do not add up.
        with monkeypatch.context() as patch:
            patch.setattr(rig.chain, "head", lambda: lagging)
            assert indexer.run_once() is False
            rig.clock.unix_s += RESTORED_AFTER_S - 1
            assert indexer.run_once() is False
        assert indexer.run_once() is False
    assert projection(rig) == before
    rig.chain.mine()
    assert indexer.run_once() is True
    assert reorganisations(rig) == 0


def test_a_chain_restored_to_an_earlier_height_is_read_again(rig: Rig, tmp_path: Path) -> None:
    rig.admit_networks()
    indexer = rig.worker.indexer
    indexer.run_once()
    rig.chain.restore(2)
    assert indexer.run_once() is False
    rig.clock.unix_s += RESTORED_AFTER_S
    assert indexer.run_once() is True
    assert reorganisations(rig) == 1
    assert projection(rig) == projection_from_scratch(rig, tmp_path / "fresh")


def test_a_restored_chain_that_grows_past_its_old_height_is_noticed_at_once(rig: Rig) -> None:
    rig.admit_networks()
    indexer = rig.worker.indexer
    indexer.run_once()
    rig.chain.restore(2)
    assert indexer.run_once() is False
    rig.chain.mine(2)
    assert indexer.run_once() is True
    assert reorganisations(rig) == 1


def test_two_indexers_do_not_apply_the_same_blocks_twice(rig: Rig) -> None:
    rig.admit_networks()
    first, second = rig.worker.indexer, rig.new_worker().indexer
    rig.chain.mine()
    head = rig.chain.head()
    with rig.database.read() as unit:
        last = unit[ProjectionRepository].last_block()
    (batch,) = list(second._read(last, head))
    first.run_once()
    with pytest.raises(ChainError):
        second._apply(batch, last)
    assert second.run_once() is False


def steps_of_a_round(rig: Rig) -> Iterator[str]:
    """Play a round, yielding each time something has been indexed."""
    rig.start_task()
    rig.round_in("training")
    yield "training"
    rig.propose_all()
    rig.step()
    yield "proposed"
    rig.commit_all()
    rig.step()
    yield "committed"
    rig.reveal_all()
    rig.step()
    yield "revealed"
    rig.attest_all()
    rig.step()
    yield "attested"
    rig.round_in("final")
    yield "final"


@pytest.mark.parametrize("depth", [1, 10])
def test_rewind_in_any_phase_matches_an_index_from_scratch(rig: Rig, tmp_path: Path, depth: int) -> None:
    for step in steps_of_a_round(rig):
        blocks, pool = list(rig.chain._blocks), dict(rig.chain._pool)
        rig.chain.reorganise(min(depth, rig.chain.head().number - 1))
        rig.worker.indexer.run_once()
        assert projection(rig) == projection_from_scratch(rig, tmp_path / step), step
        # The original fork wins after all, so that the round continues.
        rig.chain._blocks, rig.chain._pool = blocks, pool
        rig.chain.mine(3)
        rig.worker.indexer.run_once()
        assert projection(rig) == projection_from_scratch(rig, tmp_path / f"{step} again"), step
    rig.play_round(2)
    with rig.database.read() as unit:
        (task,) = unit[ProjectionRepository].tasks()
    assert task.rounds_closed == 2


def test_a_rebuild_gives_the_same_tables(rig: Rig) -> None:
    rig.start_task()
    rig.play_round(1)
    before = projection(rig)
    with rig.database.read() as unit:
        intents = unit[OutboxRepository].settled_from_block(0)
    rig.worker.indexer.rebuild()
    assert projection(rig) == before
    with rig.database.read() as unit:
        assert unit[OutboxRepository].settled_from_block(0) == intents, "what is mined stays so"


def test_reorg_cost_does_not_depend_on_chain_length(rig: Rig) -> None:
    """Anyone can pay to emit events, and a rewind blocks all other writers."""
    rig.start_task(rounds=1)
    rig.play_round(1)
    before = rig.get("/v1/nodes")["items"]
    rig.consortium.rotate(NETWORKS[0].address)
    rig.worker.indexer.run_once()
    fork = rig.chain.head().number - 1
    rig.chain.reorganise(1)
    reader = Mock(wraps=rig.chain)
    with statements(rig.database) as sent:
        replace(rig.worker.indexer, reader=reader).run_once()
    assert min(call.args[0] for call in reader.mock_calls if call.args) == fork
    assert [call.args[0] for call in reader.events.mock_calls] == [fork + 1]
    of_documents = [(each.verb, each.rows) for each in sent if "chain_documents" in each.text]
    # The node's last version is deleted and the previous one becomes current. Nothing is read.
    assert of_documents == [("DELETE", 1), ("UPDATE", 1), ("DELETE", 0)]
    assert [node["signer"] for node in rig.get("/v1/nodes")["items"]] == [node["signer"] for node in before]


def test_old_versions_are_pruned_with_their_block_hashes(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    kept = 4
    monkeypatch.setattr("orchestrator.chain.projection.queries.KEPT_BLOCKS", kept)
    rig.admit_networks()
    for depth in (kept - 1, kept):
        for _ in range(2 * kept):
            rig.consortium.rotate(NETWORKS[0].address)
        rig.worker.indexer.run_once()
        versions = [row for row in all_rows(rig.database_url)["chain_documents"] if row[0] == "node"]
        assert len(versions) == len(NETWORKS) + kept
        rig.chain.reorganise(depth)
        rig.worker.indexer.run_once()
        assert ("rebuilding" in caplog.text) == (depth == kept)
        assert projection(rig) == projection_from_scratch(rig, tmp_path / str(depth))


def test_long_indexing_does_not_block_other_writers(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    rig.admit_networks()
    rig.worker.indexer.run_once()
    for _ in range(5):
        rig.consortium.rotate(NETWORKS[0].address)
        rig.chain.mine()
    at_once: list[int] = []
    save = ProjectionRepository.save

    def counted(projection: ProjectionRepository, *states: Projected) -> None:
        at_once.append(len(states))
        save(projection, *states)

    with monkeypatch.context() as patch:
        patch.setattr(indexer, "_EVENTS_PER_TRANSACTION", 2)
        patch.setattr(ProjectionRepository, "save", counted)
        rig.worker.indexer.run_once()
    assert at_once == [2, 2, 1]
    assert projection(rig) == projection_from_scratch(rig, tmp_path / "fresh")


def test_interrupted_rewind_changes_nothing(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    rig.start_task()
    rig.propose_all()
    rig.step()
    before = projection(rig)
    rig.chain.reorganise(4)

    def dies(*_: object) -> None:
        raise ZeroDivisionError

    with monkeypatch.context() as patch:
        patch.setattr(Indexer, "_reopen", dies)
        with pytest.raises(ZeroDivisionError):
            rig.worker.indexer.run_once()
    assert projection(rig) == before
    assert rig.worker.indexer.run_once() is True
    assert projection(rig) != before


def test_duplicate_events_are_applied_once(rig: Rig, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    honest = rig.chain.events

    def twice(first_block: int, last_block: int) -> Sequence[IndexedEvent]:
        found = honest(first_block, last_block)
        return [*reversed(found), *found]

    with monkeypatch.context() as patch:
        patch.setattr(rig.chain, "events", twice)
        rig.start_task()
        rig.play_round(1)
    assert projection(rig) == projection_from_scratch(rig, tmp_path / "fresh")


def test_conflicting_events_for_one_log_are_rejected(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    rig.admit_networks()
    rig.worker.indexer.run_once()
    rig.consortium.rotate(NETWORKS[0].address)
    before = projection(rig)
    honest = rig.chain.events

    def contradicting(first_block: int, last_block: int) -> Sequence[IndexedEvent]:
        found = honest(first_block, last_block)
        return [*found, *(replace(each, event=NodeDismissed(NETWORKS[0].address)) for each in found)]

    monkeypatch.setattr(rig.chain, "events", contradicting)
    with pytest.raises(ChainError, match="conflicting"):
        rig.worker.indexer.run_once()
    assert projection(rig) == before


def test_resource_is_final_when_its_block_is(rig: Rig) -> None:
    rig.start_task()
    rig.play_round(1)
    rig.worker.indexer.run_once()
    shown = rig.get("/v1/tasks/1/rounds/1")
    assert (shown["phase"], shown["final"]) == ("final", False)
    rig.chain.mine(RULES.confirmations)
    rig.worker.indexer.run_once()
    assert rig.get("/v1/tasks/1/rounds/1")["final"] is True
    assert rig.get("/v1/tasks/1/rounds/1")["phase"] == "final"
    rig.consortium.rotate(NETWORKS[0].address)
    rig.worker.indexer.run_once()
    is_final = {node["node"]: node["final"] for node in rig.get("/v1/nodes")["items"]}
    assert is_final == {network.address: network != NETWORKS[0] for network in NETWORKS}


def test_reorg_below_the_finalised_block_is_also_undone(
    rig: Rig, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    for index in range(len(NETWORKS)):
        rig.execute_admission(index)
    for _ in range(RULES.confirmations + 1):
        rig.step()
    with rig.database.read() as unit:
        assert all(
            intent.status is IntentStatus.FINAL for intent in unit[OutboxRepository].settled_from_block(0)
        )
    rig.chain.reorganise(rig.chain.head().number - 1)
    rig.worker.indexer.run_once()
    assert "`confirmations`" in caplog.text
    assert projection(rig) == projection_from_scratch(rig, tmp_path / "fresh")
    rig.step_until(lambda: len(rig.get("/v1/nodes")["items"]) == len(NETWORKS))


def test_intent_in_a_block_reorged_before_indexing_is_detected(rig: Rig) -> None:
    rig.admit_networks()
    rig.worker.indexer.run_once()
    rig.execute_create_task()
    rig.worker.outbox.run_once()
    rig.chain.mine()
    rig.worker.outbox.run_once()
    # The outbox saw the block; the indexer did not.
    rig.chain.reorganise(1)
    rig.worker.indexer.run_once()
    rig.step_until(lambda: rig.chain.state.tasks)


def test_reorged_advance_that_ended_an_earlier_phase_is_requested_again(rig: Rig) -> None:
    rig.start_task()
    rig.propose_all()
    rig.worker.outbox.run_once()
    rig.chain.mine()
    all_sealed = rig.chain.head().number
    rig.chain.send(Advance(1))
    rig.round_in("committing")

    # The third party's advance is gone, so the one that the hub sent for Opening ends Training.
    rig.chain.reorganise(rig.chain.head().number - all_sealed)
    rig.round_in("opening")
    assert len(rig.round_in("committing")["proposals"]) == 3
    with rig.database.read() as unit:
        known = unit[OutboxRepository].by_keys(["advance:1:1:requested", "advance:1:1:opening"])
    assert sorted(intent.attempts for intent in known.values()) == [1, 2]


def test_old_blocks_without_events_are_skipped(
    rig: Rig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("orchestrator.chain.projection.queries.KEPT_BLOCKS", 5)
    rig.start_task()
    rig.chain.mine(20)
    following = Indexer(rig.database, rig.chain, rig.clock, 1, RULES.confirmations)
    following.run_once()
    expected, empty = projection(rig), rig.chain.head().number - 10
    with rig.database.write() as unit:
        # A transaction that emitted no event must not be taken for one that left the chain.
        intent = unit[OutboxRepository].settled_from_block(1)[0]
        moved = replace(intent, block_number=empty - 3, block_hash=rig.chain.block(empty - 3).hash)
        unit[OutboxRepository].save(moved, intent.status)
        settled = unit[OutboxRepository].settled_from_block(1)
    monkeypatch.setattr(indexer, "_RECENT_BLOCKS", 5)
    monkeypatch.setattr(rig.chain, "blocks", read := Mock(wraps=rig.chain.blocks))

    following.rebuild()
    assert projection(rig) == expected == projection_from_scratch(rig, tmp_path / "fresh")
    assert not any(each.args[0] <= empty <= each.args[1] for each in read.call_args_list)
    with rig.database.read() as unit:
        assert unit[OutboxRepository].settled_from_block(1) == settled
