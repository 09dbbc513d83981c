"""The outbox killed between any two steps: every intent has exactly one effect on chain."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from collegium.chain.errors import NonceUsedError
from collegium.chain.transactions import SignedTransaction
from contracts.api.ledger import IntentStatus
from contracts.digests import ZERO_DIGEST
from contracts.protocol.events import Approved, TaskCreated, TaskPauseChanged
from contracts.protocol.governance_actions import Admit, Pause
from contracts.protocol.messages import Approval
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.ports import AnchorEpoch, ChainError, ExecuteAction, RelayApproval
from orchestrator.common.errors import ConflictError
from orchestrator.events.queries import StreamRepository
from tests.support.databases import Databases, open_test_database
from tests.support.orchestrator_chain_double import GAS, LaneDouble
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

pytestmark = pytest.mark.both_databases


@pytest.fixture
def setting(tmp_path: Path, databases: Databases) -> Iterator[OutboxRig]:
    database = open_test_database(databases.new(tmp_path))
    yield OutboxRig(database)
    database.close()


ANCHOR = AnchorEpoch(ZERO_DIGEST, 1, 2)


def admission(node: str = NETWORKS[0].address) -> ExecuteAction:
    return ExecuteAction(signed_action(Admit(node=node, signer=node, group=int(node[-8:], 16) + 1)))


def pause(task: int) -> ExecuteAction:
    return ExecuteAction(signed_action(Pause(task=task)))


def steps_of_a_whole_life(folder: Path, databases: Databases) -> int:
    folder.mkdir()
    database = open_test_database(databases.new(folder))
    fuse = KillSwitch()
    setting = OutboxRig(database)
    queue_two(setting)
    setting.finish(setting.processor(fuse))
    database.close()
    return fuse.steps


def test_killed_at_any_step_each_intent_has_one_effect(tmp_path: Path, databases: Databases) -> None:
    steps = steps_of_a_whole_life(tmp_path / "whole", databases)
    assert steps > 20
    for kill_at in range(1, steps + 1):
        folder = tmp_path / str(kill_at)
        folder.mkdir()
        database = open_test_database(databases.new(folder))
        setting = OutboxRig(database)
        queue_two(setting)
        with pytest.raises(Killed):
            setting.finish(setting.processor(KillSwitch(kill_at)))
        # A block may be made while no process is there.
        setting.chain.mine(kill_at % 2)
        setting.finish(setting.processor())
        assert effects(setting, TaskCreated) == LaneDouble(setting.chain).next_nonce() == 2, (
            f"killed at step {kill_at}"
        )
        assert [intent.status for intent in setting.intents()] == [IntentStatus.FINAL] * 2
        database.close()


def test_killed_at_any_step_after_a_reorganisation_each_intent_has_one_effect(
    tmp_path: Path, databases: Databases
) -> None:
    kill_at, killed = 0, True
    while killed:
        kill_at += 1
        folder = tmp_path / str(kill_at)
        folder.mkdir()
        database = open_test_database(databases.new(folder))
        setting = OutboxRig(database)
        queue_two(setting)
        setting.settle(setting.processor())
        setting.chain.reorganise(setting.chain.head().number)
        setting.chain.mine(CONFIRMATIONS)
        try:
            setting.finish(setting.processor(KillSwitch(kill_at)))
            killed = False
        except Killed:
            setting.finish(setting.processor())
        assert effects(setting, TaskCreated) == LaneDouble(setting.chain).next_nonce() == 2, (
            f"killed at step {kill_at}"
        )
        assert [intent.status for intent in setting.intents()] == [IntentStatus.FINAL] * 2
        database.close()
    assert kill_at > 10


def test_a_mined_intent_is_final_only_when_its_block_is_deep_enough(setting: OutboxRig) -> None:
    setting.queue("create_task:x", create_task())
    processor = setting.processor()
    setting.settle(processor)
    (mined,) = setting.intents()
    assert mined.block_number is not None
    while setting.chain.head().number < mined.block_number + CONFIRMATIONS:
        processor.run_once()
        (before,) = setting.intents()
        assert (before.status, before.is_final) == (IntentStatus.MINED, False)
        setting.chain.mine()
    processor.run_once()
    (after,) = setting.intents()
    assert (after.status, after.is_final) == (IntentStatus.FINAL, True)


def test_an_intent_that_left_its_block_is_sent_again_with_the_same_bytes(setting: OutboxRig) -> None:
    setting.queue("create_task:x", create_task())
    processor = setting.processor()
    setting.settle(processor)
    (mined,) = setting.intents()
    stored = setting.transactions(mined)
    setting.chain.reorganise(setting.chain.head().number)
    setting.chain.mine(CONFIRMATIONS)
    processor.run_once()
    (reorged,) = setting.intents()
    assert (reorged.status, reorged.block_number, reorged.gas_used) == (IntentStatus.REORGED, None, 0)
    processor.run_once()
    (resent,) = setting.intents()
    assert (resent.status, resent.transaction_hash) == (IntentStatus.RESENT, mined.transaction_hash)
    setting.finish(processor)
    (final,) = setting.intents()
    assert (final.status, final.gas_used) == (IntentStatus.FINAL, mined.gas_used)
    assert setting.transactions(final) == stored
    assert effects(setting, TaskCreated) == 1


def test_a_reverted_transaction_keeps_its_place_in_the_lane_after_a_reorganisation(
    setting: OutboxRig,
) -> None:
    setting.queue("anchor:1", ANCHOR)
    processor = setting.processor()
    processor.run_once()
    setting.chain.send(ANCHOR)
    setting.settle(processor)
    setting.chain.state.anchored.clear()
    # Asked for again, it rides in another slot: the first has no intent any more, and then loses its block.
    setting.queue("anchor:1", ANCHOR)
    processor.run_once()
    (again,) = setting.intents()
    assert (again.status, again.nonce) == (IntentStatus.SENT, 1)
    setting.chain.reorganise(setting.chain.head().number)
    setting.finish(processor)
    assert setting.chain.state.anchored == [ANCHOR]
    assert LaneDouble(setting.chain).next_nonce() == 2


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


def test_an_approval_that_comes_back_before_its_task_is_sent_anew(setting: OutboxRig) -> None:
    processor = setting.processor()
    setting.chain.send(admission())
    setting.chain.send(create_task())
    setting.queue("approval:x", approval_of_task_1())
    setting.settle(processor)
    setting.chain.reorganise(setting.chain.head().number - 1)
    for _ in range(2):
        setting.chain.mine(CONFIRMATIONS)
        processor.run_once()
    # The task went past the hub, and comes back a block after the approval.
    setting.chain.mine()
    setting.chain.send(create_task())
    setting.finish(processor)
    (approval,) = setting.intents()
    assert (approval.status, approval.attempts, approval.gas_used) == (IntentStatus.FINAL, 2, 2 * GAS)
    assert effects(setting, Approved) == 1


def test_an_approval_waits_for_its_task_to_come_back(setting: OutboxRig) -> None:
    processor = setting.processor()
    setting.chain.send(admission())
    setting.queue("create_task:x", create_task())
    setting.settle(processor)
    setting.chain.reorganise(setting.chain.head().number - 1)
    for _ in range(2):
        setting.chain.mine(CONFIRMATIONS)
        processor.run_once()
    setting.chain.forget_pool()
    setting.queue("approval:x", approval_of_task_1())
    processor.run_once()
    assert [intent.status for intent in setting.intents()] == [IntentStatus.RESENT, IntentStatus.QUEUED]
    setting.finish(setting.processor())
    assert [intent.status for intent in setting.intents()] == [IntentStatus.FINAL] * 2
    assert effects(setting, Approved) == 1


def test_an_approval_that_reverts_because_it_was_there_already_is_refused_with_the_reason(
    setting: OutboxRig,
) -> None:
    processor = setting.processor()
    setting.queue("admit:x", admission())
    setting.queue("create_task:x", create_task())
    setting.settle(processor)
    setting.queue("approval:x", approval_of_task_1())
    processor.run_once()
    # Another program relays the same message first.
    setting.chain.send(approval_of_task_1())
    setting.settle(processor)
    refused = setting.intents()[-1]
    assert (refused.status, refused.error) == (IntentStatus.REFUSED, "InvalidAccountNonce")
    assert (refused.attempts, refused.is_final, refused.gas_used) == (2, True, GAS)


def test_a_restart_sends_the_same_bytes(setting: OutboxRig) -> None:
    setting.queue("create_task:x", create_task())
    with pytest.raises(Killed):
        # Dies after the signed bytes are stored, before they are sent.
        setting.settle(setting.processor(KillSwitch(kill_at=4)))
    (stored,) = setting.intents()
    assert stored.status is IntentStatus.SIGNED
    bytes_before = setting.transactions(stored)
    setting.settle(setting.processor())
    (mined,) = setting.intents()
    assert setting.transactions(mined) == bytes_before
    assert mined.transaction_hash == stored.transaction_hash
    assert mined.gas_used > 0


def test_a_node_that_forgets_its_pool_gets_the_same_bytes_again(setting: OutboxRig) -> None:
    setting.queue("create_task:x", create_task())
    processor = setting.processor()
    processor.run_once()
    setting.chain.forget_pool()
    setting.settle(processor)
    assert effects(setting, TaskCreated) == 1


def test_several_intents_go_into_one_block(setting: OutboxRig) -> None:
    setting.queue("create_task:x", create_task())
    setting.queue("pause:x", pause(1))
    for network in NETWORKS:
        setting.queue(f"admit:{network.address}", admission(network.address))
    setting.processor().run_once()
    setting.chain.mine()
    assert effects(setting, TaskPauseChanged) == 1
    assert len(setting.chain.state.nodes) == len(NETWORKS)


def test_a_refused_call_is_recorded_with_its_reason_and_uses_no_nonce(setting: OutboxRig) -> None:
    setting.queue("pause:x", pause(7))
    setting.queue("create_task:x", create_task())
    setting.settle(setting.processor())
    refused, mined = setting.intents()
    assert (refused.status, refused.error, refused.nonce) == (IntentStatus.REFUSED, "TaskUnknown", None)
    assert (mined.status, mined.nonce) == (IntentStatus.MINED, 0)
    with setting.database.read() as unit:
        (event,) = unit[StreamRepository].newest(ADMIN, 1)
    assert event.kind == "intent.refused"
    assert event.facts["reason"] == "TaskUnknown"


def test_a_call_that_reverts_in_its_block_is_refused_and_its_gas_counted(setting: OutboxRig) -> None:
    setting.queue("anchor:1", ANCHOR)
    processor = setting.processor()
    processor.run_once()
    # Somebody else is first, in the same block.
    setting.chain.send(ANCHOR)
    setting.settle(processor)
    (intent,) = setting.intents()
    assert (intent.status, intent.error) == (IntentStatus.REFUSED, "reverted in its block")
    assert intent.gas_used > 0


def test_a_refused_intent_may_be_asked_for_again(setting: OutboxRig) -> None:
    setting.queue("pause:x", pause(1))
    processor = setting.processor()
    setting.settle(processor)
    setting.queue("create_task:x", create_task())
    setting.settle(processor)
    setting.queue("pause:x", pause(1))
    setting.settle(processor)
    assert effects(setting, TaskPauseChanged) == 1
    assert setting.intents()[0].attempts == 2


def test_the_same_key_with_another_call_is_a_conflict_and_the_same_call_is_not(setting: OutboxRig) -> None:
    first = setting.queue("pause:x", pause(1))
    assert setting.queue("pause:x", pause(1)).id == first.id
    with pytest.raises(ConflictError):
        setting.queue("pause:x", pause(2))


@pytest.mark.parametrize("swallows", [False, True])
def test_a_nonce_taken_by_another_program_is_replaced(
    setting: OutboxRig, swallows: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also where one of several endpoints takes every transaction, and refuses none."""
    if swallows:
        take = LaneDouble.broadcast

        def take_all(lane: LaneDouble, transaction: SignedTransaction) -> None:
            with suppress(NonceUsedError):
                take(lane, transaction)

        monkeypatch.setattr(LaneDouble, "broadcast", take_all)
    setting.queue("create_task:x", create_task())
    processor = setting.processor()
    processor.run_once()
    setting.chain.forget_pool()
    setting.chain.use_nonce(LaneDouble.sender)
    setting.settle(processor)
    (intent,) = setting.intents()
    assert (intent.status, intent.nonce) == (IntentStatus.MINED, 1)
    assert effects(setting, TaskCreated) == 1


def test_two_workers_at_once_do_not_double_an_effect(setting: OutboxRig) -> None:
    queue_two(setting)
    first, second = setting.processor(), setting.processor()
    with setting.database.read() as unit:
        seen = unit[OutboxRepository].queued()
    first.run_once()
    for intent in seen:
        # The second worker had read the intents before the first one signed them.
        with pytest.raises(ConflictError):
            second._start([intent])
    setting.settle(second)
    assert effects(setting, TaskCreated) == LaneDouble(setting.chain).next_nonce() == 2


def test_a_node_that_is_down_delays_and_loses_nothing(setting: OutboxRig) -> None:
    queue_two(setting)
    processor = setting.processor()
    setting.chain.broken = True
    with pytest.raises(ChainError):
        processor.run_once()
    setting.chain.broken = False
    setting.settle(processor)
    assert effects(setting, TaskCreated) == LaneDouble(setting.chain).next_nonce() == 2
