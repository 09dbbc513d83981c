"""Underpriced transactions are replaced at the same nonce; whichever is mined settles the intent."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from collegium.common.chain.errors import RpcRejectedError
from collegium.common.chain.transactions import FeeEstimate, Fees
from contracts.api.ledger import IntentStatus
from contracts.protocol.events import TaskCreated
from orchestrator.chain.outbox.rules import Intent, replacement_fees
from orchestrator.chain.outbox.service import OutboxProcessor
from tests.support.chain_double import TIP_WEI, LaneDouble
from tests.support.databases import Databases, open_test_database
from tests.support.outbox_rig import (
    CONFIRMATIONS,
    MAX_FEE_WEI,
    STUCK_AFTER_S,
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


def make_stuck_intent(outbox_rig: OutboxRig, processor: OutboxProcessor) -> Intent:
    """Create an intent whose transaction is underpriced and overdue."""
    outbox_rig.queue("create_task:x", create_task())
    processor.run_once()
    (sent,) = outbox_rig.intents()
    (transaction,) = outbox_rig.transactions(sent)
    outbox_rig.chain.base_fee_wei = 2 * transaction.fees.max_wei
    outbox_rig.chain.mine()
    outbox_rig.clock.unix_s += STUCK_AFTER_S
    return sent


def test_a_stuck_transaction_is_replaced_at_its_nonce(outbox_rig: OutboxRig) -> None:
    processor = outbox_rig.processor()
    sent = make_stuck_intent(outbox_rig, processor)
    processor.run_once()
    (replaced,) = outbox_rig.intents()
    first, second = outbox_rig.transactions(replaced)
    assert (replaced.status, replaced.nonce) == (IntentStatus.SENT, sent.nonce)
    assert (replaced.transaction_hash, second.nonce) == (second.hash, first.nonce)
    assert 8 * second.fees.max_wei >= 9 * first.fees.max_wei
    assert 8 * second.fees.tip_wei >= 9 * first.fees.tip_wei
    outbox_rig.finish(processor)
    (final,) = outbox_rig.intents()
    assert (final.status, final.transaction_hash) == (IntentStatus.FINAL, second.hash)
    assert effects(outbox_rig, TaskCreated) == 1


def test_replacement_waits_for_the_deadline_and_for_higher_fees(outbox_rig: OutboxRig) -> None:
    processor = outbox_rig.processor()
    sent = make_stuck_intent(outbox_rig, processor)
    outbox_rig.clock.unix_s -= 1
    processor.run_once()
    assert len(outbox_rig.transactions(sent)) == 1, "the deadline has not passed"
    outbox_rig.clock.unix_s += 1 + STUCK_AFTER_S
    (transaction,) = outbox_rig.transactions(sent)
    outbox_rig.chain.base_fee_wei = transaction.fees.max_wei
    processor.run_once()
    assert len(outbox_rig.transactions(sent)) == 1, "it pays enough, only no block was made"


def test_the_first_transaction_may_still_be_the_one_that_is_mined(outbox_rig: OutboxRig) -> None:
    processor = outbox_rig.processor()
    sent = make_stuck_intent(outbox_rig, processor)
    processor.run_once()
    first, second = outbox_rig.transactions(sent)
    # The RPC node lost the replacement, another node still had the original, and fees fell.
    outbox_rig.chain.forget_pool()
    LaneDouble(outbox_rig.chain).broadcast(first)
    outbox_rig.chain.base_fee_wei = 100
    outbox_rig.chain.mine()
    outbox_rig.finish(processor)
    (final,) = outbox_rig.intents()
    assert (final.status, final.transaction_hash) == (IntentStatus.FINAL, first.hash)
    assert outbox_rig.transactions(final) == (first, second)
    assert effects(outbox_rig, TaskCreated) == 1


def test_after_a_reorganisation_either_transaction_settles_the_intent(outbox_rig: OutboxRig) -> None:
    processor = outbox_rig.processor()
    sent = make_stuck_intent(outbox_rig, processor)
    processor.run_once()
    first, second = outbox_rig.transactions(sent)
    outbox_rig.chain.forget_pool()
    LaneDouble(outbox_rig.chain).broadcast(first)
    outbox_rig.chain.base_fee_wei = 100
    outbox_rig.chain.mine()
    outbox_rig.settle(processor)
    outbox_rig.chain.reorganise(outbox_rig.chain.head().number)
    outbox_rig.chain.mine(CONFIRMATIONS)
    # The mined transaction is resent, but the mempool rejects it because it holds the higher-paying one.
    LaneDouble(outbox_rig.chain).broadcast(second)
    processor.run_once()
    processor.run_once()
    (resent,) = outbox_rig.intents()
    assert (resent.status, resent.transaction_hash) == (IntentStatus.RESENT, first.hash)
    outbox_rig.finish(processor)
    (final,) = outbox_rig.intents()
    assert (final.status, final.transaction_hash) == (IntentStatus.FINAL, second.hash)
    assert effects(outbox_rig, TaskCreated) == 1


def test_no_replacement_pays_more_than_the_limit(
    outbox_rig: OutboxRig, caplog: pytest.LogCaptureFixture
) -> None:
    processor = outbox_rig.processor()
    sent = make_stuck_intent(outbox_rig, processor)
    outbox_rig.chain.base_fee_wei = MAX_FEE_WEI + 1
    for _ in range(5):
        processor.run_once()
        outbox_rig.clock.unix_s += STUCK_AFTER_S
    assert len(outbox_rig.transactions(sent)) == 1
    assert "stuck" in caplog.text
    outbox_rig.chain.base_fee_wei = MAX_FEE_WEI
    outbox_rig.finish(processor)
    (final,) = outbox_rig.intents()
    assert max(each.fees.max_wei for each in outbox_rig.transactions(final)) == MAX_FEE_WEI
    assert effects(outbox_rig, TaskCreated) == 1


def test_killed_at_any_step_of_a_replacement_each_intent_has_one_effect(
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
        outbox_rig.processor().run_once()
        outbox_rig.chain.base_fee_wei = 1_000
        outbox_rig.clock.unix_s += STUCK_AFTER_S
        try:
            outbox_rig.finish(outbox_rig.processor(KillSwitch(kill_at)))
            killed = False
        except Killed:
            # The next process starts when fees are low again, so the original transaction may now be mined.
            outbox_rig.chain.base_fee_wei = 100 if kill_at % 2 else 1_000
            outbox_rig.finish(outbox_rig.processor())
        assert effects(outbox_rig, TaskCreated) == 2, f"killed at step {kill_at}"
        assert [intent.status for intent in outbox_rig.intents()] == [IntentStatus.FINAL] * 2
        assert [intent.nonce for intent in outbox_rig.intents()] == [0, 1]
        database.close()
    assert kill_at > 10


@pytest.mark.parametrize(
    ("paid", "base_fee_wei", "tip_wei", "max_wei", "wanted"),
    [
        (Fees(208, 8), 208, 8, 10_000, None),
        (Fees(208, 8), 209, 8, 10_000, Fees(427, 9)),
        (Fees(208, 8), 209, 8, 300, Fees(300, 9)),
        (Fees(208, 8), 209, 8, 234, Fees(234, 9)),
        (Fees(208, 8), 209, 8, 233, None),
        (Fees(208, 8), 400, 8, 399, None),
        (Fees(208, 8), 10, 9, 10_000, Fees(234, 9)),
        (Fees(0, 0), 1, 0, 10_000, Fees(3, 1)),
        (Fees(100, 100), 150, 1, 120, None),
    ],
)
def test_replacement_fees(
    paid: Fees, base_fee_wei: int, tip_wei: int, max_wei: int, wanted: Fees | None
) -> None:
    assert replacement_fees(paid, FeeEstimate(base_fee_wei, tip_wei), max_wei) == wanted


@pytest.mark.parametrize(
    "is_refused",
    [
        lambda fees: fees.max_wei > 150,
        lambda fees: fees.tip_wei < 60,
        lambda fees: not 140 < fees.max_wei < 150,
    ],
    ids=["too expensive", "too cheap", "both"],
)
def test_refused_transaction_is_signed_again_until_it_is_accepted(outbox_rig, monkeypatch, is_refused):
    processor = refusing_processor(outbox_rig, monkeypatch, is_refused)
    run_for(outbox_rig, processor, 20 * STUCK_AFTER_S)
    assert [(each.status, each.nonce) for each in outbox_rig.intents()] == [
        (IntentStatus.FINAL, 0),
        (IntentStatus.FINAL, 1),
    ]
    assert effects(outbox_rig, TaskCreated) == 2


def test_lasting_refusal_neither_fills_the_outbox_nor_drives_fees_up(outbox_rig, monkeypatch):
    processor = refusing_processor(outbox_rig, monkeypatch, lambda fees: True)
    run_for(outbox_rig, processor, 60 * STUCK_AFTER_S)
    tips = [each.fees.tip_wei for each in outbox_rig.transactions(outbox_rig.intents()[0])]
    assert tips == [TIP_WEI * multiple for multiple in (1, 1, 2, 4, 8, 16)]
    monkeypatch.undo()
    outbox_rig.finish(processor)
    assert effects(outbox_rig, TaskCreated) == 2


def test_transaction_that_blocks_leave_out_is_raised_beyond_the_suggestion(outbox_rig, monkeypatch):
    monkeypatch.setattr(LaneDouble, "estimate_fees", lambda _: FeeEstimate(100, TIP_WEI))
    processor = outbox_rig.processor()
    make_stuck_intent(outbox_rig, processor)
    run_for(outbox_rig, processor, 20 * STUCK_AFTER_S)
    assert [each.status for each in outbox_rig.intents()] == [IntentStatus.FINAL]
    assert effects(outbox_rig, TaskCreated) == 1


def refusing_processor(outbox_rig, monkeypatch, is_refused):
    accept = LaneDouble.broadcast

    def broadcast(lane, transaction):
        if is_refused(transaction.fees):
            raise RpcRejectedError("refused")
        accept(lane, transaction)

    monkeypatch.setattr(LaneDouble, "broadcast", broadcast)
    queue_two(outbox_rig)
    return outbox_rig.processor()


def run_for(outbox_rig, processor, duration_s):
    for _ in range(duration_s // 10):
        with suppress(RpcRejectedError):
            processor.run_once()
        outbox_rig.chain.mine()
        outbox_rig.clock.unix_s += 10
