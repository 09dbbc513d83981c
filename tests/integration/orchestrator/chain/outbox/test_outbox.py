"""The outbox killed between any two steps: every intent has exactly one effect on chain."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from collegium.common.chain.errors import NonceUsedError
from collegium.common.chain.transactions import SignedTransaction
from collegium.common.web.errors import ConflictError
from contracts.api.ledger import IntentStatus
from contracts.digests import ZERO_DIGEST
from contracts.protocol.events import Approved, TaskCreated, TaskPauseChanged
from contracts.protocol.governance_actions import Admit, Pause
from contracts.protocol.messages import Approval
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.ports import AnchorEpoch, ChainError, ExecuteAction, RelayApproval
from orchestrator.events.queries import StreamRepository
from tests.support.chain_double import GAS, LaneDouble
from tests.support.databases import Databases, open_test_database
from tests.support.orchestrator_rig import ADMIN, DEPLOYMENT, NETWORKS, signed_action, task_terms
from tests.support.outbox_rig import (
    CONFIRMATIONS,
    Killed,
    KillSwitch,
    OutboxRig,
    create_task,
    effects,
    queue_two,
)


@pytest.fixture
def outbox_rig(tmp_path: Path, databases: Databases) -> Iterator[OutboxRig]:
    database = open_test_database(databases.new(tmp_path))
    yield OutboxRig(database)
    database.close()


ANCHOR = AnchorEpoch(ZERO_DIGEST, 1, 2)


def admission(node: str = NETWORKS[0].address) -> ExecuteAction:
    return ExecuteAction(signed_action(Admit(node=node, signer=node, group=int(node[-8:], 16) + 1)))


def pause(task: int) -> ExecuteAction:
    return ExecuteAction(signed_action(Pause(task=task)))


def count_lifecycle_steps(folder: Path, databases: Databases) -> int:
    folder.mkdir()
    database = open_test_database(databases.new(folder))
    fuse = KillSwitch()
    outbox_rig = OutboxRig(database)
    queue_two(outbox_rig)
    outbox_rig.finish(outbox_rig.processor(fuse))
    database.close()
    return fuse.steps


def test_killed_at_any_step_each_intent_has_one_effect(tmp_path: Path, databases: Databases) -> None:
    steps = count_lifecycle_steps(tmp_path / "whole", databases)
    assert steps > 20
    for kill_at in range(1, steps + 1):
        folder = tmp_path / str(kill_at)
        folder.mkdir()
        database = open_test_database(databases.new(folder))
        outbox_rig = OutboxRig(database)
        queue_two(outbox_rig)
        with pytest.raises(Killed):
            outbox_rig.finish(outbox_rig.processor(KillSwitch(kill_at)))
        # A block may be mined while no process is running.
        outbox_rig.chain.mine(kill_at % 2)
        outbox_rig.finish(outbox_rig.processor())
        assert effects(outbox_rig, TaskCreated) == LaneDouble(outbox_rig.chain).next_nonce() == 2, (
            f"killed at step {kill_at}"
        )
        assert [intent.status for intent in outbox_rig.intents()] == [IntentStatus.FINAL] * 2
        database.close()
        databases.close()


def test_killed_at_any_step_after_a_reorganisation_each_intent_has_one_effect(
    tmp_path: Path, databases: Databases
) -> None:
    kill_at, killed = 0, True
    while killed:
        kill_at += 1
        folder = tmp_path / str(kill_at)
        folder.mkdir()
        database = open_test_database(databases.new(folder))
        outbox_rig = OutboxRig(database)
        queue_two(outbox_rig)
        outbox_rig.settle(outbox_rig.processor())
        outbox_rig.chain.reorganise(outbox_rig.chain.head().number)
        outbox_rig.chain.mine(CONFIRMATIONS)
        try:
            outbox_rig.finish(outbox_rig.processor(KillSwitch(kill_at)))
            killed = False
        except Killed:
            outbox_rig.finish(outbox_rig.processor())
        assert effects(outbox_rig, TaskCreated) == LaneDouble(outbox_rig.chain).next_nonce() == 2, (
            f"killed at step {kill_at}"
        )
        assert [intent.status for intent in outbox_rig.intents()] == [IntentStatus.FINAL] * 2
        database.close()
        databases.close()
    assert kill_at > 10


def test_a_mined_intent_is_final_only_when_its_block_is_deep_enough(outbox_rig: OutboxRig) -> None:
    outbox_rig.queue("create_task:x", create_task())
    processor = outbox_rig.processor()
    outbox_rig.settle(processor)
    (mined,) = outbox_rig.intents()
    assert mined.block_number is not None
    while outbox_rig.chain.head().number < mined.block_number + CONFIRMATIONS:
        processor.run_once()
        (before,) = outbox_rig.intents()
        assert (before.status, before.is_final) == (IntentStatus.MINED, False)
        outbox_rig.chain.mine()
    processor.run_once()
    (after,) = outbox_rig.intents()
    assert (after.status, after.is_final) == (IntentStatus.FINAL, True)


def test_reorged_intent_is_resent_with_the_same_bytes(outbox_rig: OutboxRig) -> None:
    outbox_rig.queue("create_task:x", create_task())
    processor = outbox_rig.processor()
    outbox_rig.settle(processor)
    (mined,) = outbox_rig.intents()
    stored = outbox_rig.transactions(mined)
    outbox_rig.chain.reorganise(outbox_rig.chain.head().number)
    outbox_rig.chain.mine(CONFIRMATIONS)
    processor.run_once()
    (reorged,) = outbox_rig.intents()
    assert (reorged.status, reorged.block_number, reorged.gas_used) == (IntentStatus.REORGED, None, 0)
    processor.run_once()
    (resent,) = outbox_rig.intents()
    assert (resent.status, resent.transaction_hash) == (IntentStatus.RESENT, mined.transaction_hash)
    outbox_rig.finish(processor)
    (final,) = outbox_rig.intents()
    assert (final.status, final.gas_used) == (IntentStatus.FINAL, mined.gas_used)
    assert outbox_rig.transactions(final) == stored
    assert effects(outbox_rig, TaskCreated) == 1


def test_reverted_transaction_keeps_its_nonce_after_a_reorganisation(
    outbox_rig: OutboxRig,
) -> None:
    outbox_rig.queue("anchor:1", ANCHOR)
    processor = outbox_rig.processor()
    processor.run_once()
    outbox_rig.chain.send(ANCHOR)
    outbox_rig.settle(processor)
    outbox_rig.chain.state.anchored.clear()
    # Queued again, the intent uses a new slot. The first slot has no intent any more and then loses its
    # block.
    outbox_rig.queue("anchor:1", ANCHOR)
    processor.run_once()
    (again,) = outbox_rig.intents()
    assert (again.status, again.nonce) == (IntentStatus.SENT, 1)
    outbox_rig.chain.reorganise(outbox_rig.chain.head().number)
    outbox_rig.finish(processor)
    assert outbox_rig.chain.state.anchored == [ANCHOR]
    assert LaneDouble(outbox_rig.chain).next_nonce() == 2


def approval_of_task_1() -> RelayApproval:
    node = NETWORKS[0]
    message = Approval(
        node=node.address,
        task=1,
        terms_digest=task_terms().digest,
        policy_digest=ZERO_DIGEST,
        nonce=0,
        expiry_unix_s=1 << 40,
    )
    return RelayApproval(message, message.sign(DEPLOYMENT.tasks_domain, node.key))


def test_approval_mined_before_its_task_after_a_reorg_is_resent(outbox_rig: OutboxRig) -> None:
    processor = outbox_rig.processor()
    outbox_rig.chain.send(admission())
    outbox_rig.chain.send(create_task())
    outbox_rig.queue("approval:x", approval_of_task_1())
    outbox_rig.settle(processor)
    outbox_rig.chain.reorganise(outbox_rig.chain.head().number - 1)
    for _ in range(2):
        outbox_rig.chain.mine(CONFIRMATIONS)
        processor.run_once()
    # The task bypassed the hub, and is mined again one block after the approval.
    outbox_rig.chain.mine()
    outbox_rig.chain.send(create_task())
    outbox_rig.finish(processor)
    (approval,) = outbox_rig.intents()
    assert (approval.status, approval.attempts, approval.gas_used) == (IntentStatus.FINAL, 2, 2 * GAS)
    assert effects(outbox_rig, Approved) == 1


def test_approval_waits_for_its_reorged_task(outbox_rig: OutboxRig) -> None:
    processor = outbox_rig.processor()
    outbox_rig.chain.send(admission())
    outbox_rig.queue("create_task:x", create_task())
    outbox_rig.settle(processor)
    outbox_rig.chain.reorganise(outbox_rig.chain.head().number - 1)
    for _ in range(2):
        outbox_rig.chain.mine(CONFIRMATIONS)
        processor.run_once()
    outbox_rig.chain.forget_pool()
    outbox_rig.queue("approval:x", approval_of_task_1())
    processor.run_once()
    assert [intent.status for intent in outbox_rig.intents()] == [IntentStatus.RESENT, IntentStatus.QUEUED]
    outbox_rig.finish(outbox_rig.processor())
    assert [intent.status for intent in outbox_rig.intents()] == [IntentStatus.FINAL] * 2
    assert effects(outbox_rig, Approved) == 1


def test_duplicate_approval_that_reverts_is_refused_with_the_reason(
    outbox_rig: OutboxRig,
) -> None:
    processor = outbox_rig.processor()
    outbox_rig.queue("admit:x", admission())
    outbox_rig.queue("create_task:x", create_task())
    outbox_rig.settle(processor)
    outbox_rig.queue("approval:x", approval_of_task_1())
    processor.run_once()
    # Another program relays the same message first.
    outbox_rig.chain.send(approval_of_task_1())
    outbox_rig.settle(processor)
    refused = outbox_rig.intents()[-1]
    assert (refused.status, refused.error) == (IntentStatus.REFUSED, "InvalidAccountNonce")
    assert (refused.attempts, refused.is_final, refused.gas_used) == (2, True, GAS)


def test_a_restart_sends_the_same_bytes(outbox_rig: OutboxRig) -> None:
    outbox_rig.queue("create_task:x", create_task())
    with pytest.raises(Killed):
        # Dies after the signed bytes are stored, before they are sent.
        outbox_rig.settle(outbox_rig.processor(KillSwitch(kill_at=4)))
    (stored,) = outbox_rig.intents()
    assert stored.status is IntentStatus.SIGNED
    bytes_before = outbox_rig.transactions(stored)
    outbox_rig.settle(outbox_rig.processor())
    (mined,) = outbox_rig.intents()
    assert outbox_rig.transactions(mined) == bytes_before
    assert mined.transaction_hash == stored.transaction_hash
    assert mined.gas_used > 0


def test_transaction_dropped_from_the_mempool_is_resent_unchanged(outbox_rig: OutboxRig) -> None:
    outbox_rig.queue("create_task:x", create_task())
    processor = outbox_rig.processor()
    processor.run_once()
    outbox_rig.chain.forget_pool()
    outbox_rig.settle(processor)
    assert effects(outbox_rig, TaskCreated) == 1


def test_several_intents_go_into_one_block(outbox_rig: OutboxRig) -> None:
    outbox_rig.queue("create_task:x", create_task())
    outbox_rig.queue("pause:x", pause(1))
    for network in NETWORKS:
        outbox_rig.queue(f"admit:{network.address}", admission(network.address))
    outbox_rig.processor().run_once()
    outbox_rig.chain.mine()
    assert effects(outbox_rig, TaskPauseChanged) == 1
    assert len(outbox_rig.chain.state.nodes) == len(NETWORKS)


def test_a_refused_call_is_recorded_with_its_reason_and_uses_no_nonce(outbox_rig: OutboxRig) -> None:
    outbox_rig.queue("pause:x", pause(7))
    outbox_rig.queue("create_task:x", create_task())
    outbox_rig.settle(outbox_rig.processor())
    refused, mined = outbox_rig.intents()
    assert (refused.status, refused.error, refused.nonce) == (IntentStatus.REFUSED, "TaskUnknown", None)
    assert (mined.status, mined.nonce) == (IntentStatus.MINED, 0)
    with outbox_rig.database.read() as unit:
        (event,) = unit[StreamRepository].newest(ADMIN, 1)
    assert event.kind == "intent.refused"
    assert event.facts["reason"] == "TaskUnknown"


def test_a_call_that_reverts_in_its_block_is_refused_and_its_gas_counted(outbox_rig: OutboxRig) -> None:
    outbox_rig.queue("anchor:1", ANCHOR)
    processor = outbox_rig.processor()
    processor.run_once()
    # Another sender gets there first, in the same block.
    outbox_rig.chain.send(ANCHOR)
    outbox_rig.settle(processor)
    (intent,) = outbox_rig.intents()
    assert (intent.status, "reverted" in str(intent.error)) == (IntentStatus.REFUSED, True)
    assert intent.gas_used > 0


def test_refused_intent_can_be_queued_again(outbox_rig: OutboxRig) -> None:
    outbox_rig.queue("pause:x", pause(1))
    processor = outbox_rig.processor()
    outbox_rig.settle(processor)
    outbox_rig.queue("create_task:x", create_task())
    outbox_rig.settle(processor)
    outbox_rig.queue("pause:x", pause(1))
    outbox_rig.settle(processor)
    assert effects(outbox_rig, TaskPauseChanged) == 1
    assert outbox_rig.intents()[0].attempts == 2


def test_reusing_a_key_conflicts_only_for_a_different_call(outbox_rig: OutboxRig) -> None:
    first = outbox_rig.queue("pause:x", pause(1))
    assert outbox_rig.queue("pause:x", pause(1)).id == first.id
    with pytest.raises(ConflictError):
        outbox_rig.queue("pause:x", pause(2))


@pytest.mark.parametrize("swallows", [False, True])
def test_nonce_taken_by_another_program_is_replaced(
    outbox_rig: OutboxRig, swallows: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This also holds when one of several endpoints accepts every transaction."""
    if swallows:
        take = LaneDouble.broadcast

        def take_all(lane: LaneDouble, transaction: SignedTransaction) -> None:
            with suppress(NonceUsedError):
                take(lane, transaction)

        monkeypatch.setattr(LaneDouble, "broadcast", take_all)
    outbox_rig.queue("create_task:x", create_task())
    processor = outbox_rig.processor()
    processor.run_once()
    outbox_rig.chain.forget_pool()
    outbox_rig.chain.use_nonce(LaneDouble.sender)
    outbox_rig.settle(processor)
    (intent,) = outbox_rig.intents()
    assert (intent.status, intent.nonce) == (IntentStatus.MINED, 1)
    assert effects(outbox_rig, TaskCreated) == 1


def test_concurrent_workers_do_not_duplicate_an_effect(outbox_rig: OutboxRig) -> None:
    queue_two(outbox_rig)
    first, second = outbox_rig.processor(), outbox_rig.processor()
    with outbox_rig.database.read() as unit:
        seen = unit[OutboxRepository].queued()
    first.run_once()
    for intent in seen:
        # The second worker had read the intents before the first one signed them.
        with pytest.raises(ConflictError):
            second._start([intent])
    outbox_rig.settle(second)
    assert effects(outbox_rig, TaskCreated) == LaneDouble(outbox_rig.chain).next_nonce() == 2


def test_rpc_outage_delays_intents_but_loses_none(outbox_rig: OutboxRig) -> None:
    queue_two(outbox_rig)
    processor = outbox_rig.processor()
    outbox_rig.chain.broken = True
    with pytest.raises(ChainError):
        processor.run_once()
    outbox_rig.chain.broken = False
    outbox_rig.settle(processor)
    assert effects(outbox_rig, TaskCreated) == LaneDouble(outbox_rig.chain).next_nonce() == 2
