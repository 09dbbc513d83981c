"""Queues intents and puts each on chain exactly once: sign, store, broadcast, confirm."""

import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from functools import cache, partial

from structlog.contextvars import bound_contextvars

from collegium.common.chain.errors import NonceUsedError, RpcRejectedError
from collegium.common.chain.transactions import Fees, SignedTransaction
from collegium.common.system.clock import has_elapsed
from collegium.common.web.correlation import correlation_id
from collegium.common.web.errors import ConflictError
from contracts.api.ledger import IntentStatus
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.outbox.rules import (
    AWAITING_REINCLUSION,
    MAX_REVERTS,
    UNSENT,
    Intent,
    Slot,
    call_kind,
    choose_retry_fees,
    get_call_subject,
    mark_reorganised,
    replacement_fees,
    reset_to_queued,
)
from orchestrator.chain.ports import (
    Call,
    ChainError,
    ChainReader,
    OutboxRules,
    Receipt,
    RoundMessageCall,
    SignedBatch,
    TransactionLane,
)
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.common.clock import WallClock
from orchestrator.common.tracing import Attribute, span
from orchestrator.database import Database, UnitOfWork
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement

_REBROADCAST_S = 5
_PASSED_BLOCKS = 3
"""A stuck transaction that this many further blocks leave out is underpriced."""
_MAX_FAILURES = 3
_MAX_FINALISED_PER_PASS = 500
_MAX_BATCH_SIZE = 100

logger = logging.getLogger(__name__)


def enqueue(
    unit: UnitOfWork, key: str, call: Call, now_unix_s: int, preloaded: Mapping[str, Intent] | None = None
) -> Intent:
    """Queue a contract call for the hub to send to the chain, and return its outbox entry. Idempotent.

    If the same call already has this key, its entry is returned. A rejected entry had no effect, so it is
    queued again with the new call.

    Args:
        unit: A database write transaction.
        key: The idempotency key.
        call: The contract call.
        now_unix_s: The current time.
        preloaded: The result of `by_keys`, if this transaction has already looked up the key.

    Raises:
        ConflictError: A different call has this key.
    """
    known = unit[OutboxRepository].by_key(key) if preloaded is None else preloaded.get(key)
    if known is None:
        return unit[OutboxRepository].add(key, call, None, now_unix_s, correlation_id())
    if known.can_requeue:
        return unit[OutboxRepository].requeue(known, call, now_unix_s, correlation_id())
    if known.call == call:
        return known
    raise ConflictError("a different request of the same kind was already submitted")


@dataclass(frozen=True)
class _Job:
    """A step of one pass, with the intents to name in its log entries."""

    intents: Sequence[Intent]
    work: Callable[[], bool]


@dataclass
class OutboxProcessor:
    """Advances the outbox's intents from queued to final.

    A crash between any two steps is harmless: a transaction is stored before it is broadcast, broadcasting is
    idempotent, and no other nonce is used for an intent while its transaction can still be mined.

    Args:
        database: Holds the outbox.
        lane: Signs and broadcasts with the relayer's account.
        reader: Reads blocks.
        clock: Time source.
        rules: Confirmation depth, fee cap, and the time after which a transaction counts as stuck.
    """

    database: Database
    lane: TransactionLane
    reader: ChainReader
    clock: WallClock
    rules: OutboxRules
    _sent_unix_s: dict[str, int] = field(default_factory=dict, init=False)
    _stuck_at_block: dict[str, int] = field(default_factory=dict, init=False)
    _refused: set[str] = field(default_factory=set, init=False)
    _retries: dict[int, int] = field(default_factory=dict, init=False)

    def run_once(self, *, finalises: bool = True) -> bool:
        """Send the outbox's contract calls, follow up pending transactions; return whether any progressed.

        This spends the relayer's gas. Receipts are stored, and stuck transactions are replaced with other
        fees.

        Args:
            finalises: Also mark outbox entries with enough confirmations as final.

        Raises:
            ChainError: The RPC endpoint is unavailable. The next pass continues where this one stopped.
        """
        with self.database.read() as unit:
            slots, queued = unit[OutboxRepository].open_slots(), unit[OutboxRepository].queued()
        jobs = self._build_slot_jobs(slots)
        # Round messages go first, because rounds wait for them.
        groups = [
            list(filter(_is_batchable, queued)),
            *([each] for each in queued if not _is_batchable(each)),
        ]
        jobs += [_Job(group, partial(self._start, group)) for group in groups if group]
        moved = self._work(jobs)
        if finalises:
            self._finalise()
        return moved

    def _work(self, jobs: Sequence[_Job]) -> bool:
        """Run the jobs, tolerating a few failures; return whether any made progress."""
        moved, failures = False, 0
        for job in jobs:
            with log_context(*job.intents):
                try:
                    moved |= job.work()
                except ChainError as error:
                    logger.warning("outbox step failed and will be retried: %s", error)
                    failures += 1
                    if failures >= _MAX_FAILURES or failures == len(jobs):
                        raise
                except ConflictError as error:
                    # Another worker changed the intent first; the next pass sees its new state.
                    logger.info("outbox step skipped after a concurrent change: %s", error)
        return moved

    # Transactions in flight

    def _build_slot_jobs(self, slots: Sequence[Slot]) -> list[_Job]:
        """Build a job per slot, including the slots of a previous relayer key."""
        own = [slot for slot in slots if slot.sender == self.lane.sender]
        jobs = [
            _Job(slot.intents, partial(self._follow, slot, None))
            for slot in slots
            if slot.sender != self.lane.sender
        ]
        if own:
            mined_nonce = self.lane.next_nonce()
            # Fill gaps first, because a missing nonce blocks all later ones.
            jobs.append(_Job([], partial(self._fill_gap, mined_nonce, {slot.nonce for slot in own})))
            jobs += [_Job(slot.intents, partial(self._follow, slot, mined_nonce)) for slot in own]
        return jobs

    def _follow(self, slot: Slot, mined_nonce: int | None) -> bool:
        """Settle or rebroadcast a slot. ``mined_nonce`` is None for a slot of a previous relayer key."""
        if (mined_nonce is None or slot.nonce < mined_nonce) and self._settle(slot):
            return True
        if slot.status in UNSENT or self._should_rebroadcast(slot.current):
            if mined_nonce is not None and slot.nonce < mined_nonce:
                # The nonce is used, so broadcasting is pointless, and some endpoints would not report the
                # error.
                self._sent_unix_s[slot.current.hash] = self.clock.now_unix_s()
                self._handle_used_nonce(slot)
                return False
            # The mempool may have dropped it, or this process never sent it. Send it again, with other fees
            # if needed.
            self._send(self._repriced(slot, is_next=slot.nonce == mined_nonce))
            return slot.status in UNSENT
        return False

    def _choose_fees(self, slot: Slot, is_next: bool) -> Fees | None:
        """Return the fees of a replacement if the slot is stuck and others may help."""
        is_refused = slot.current.hash in self._refused
        # Retries slow down, because each is stored and some refusals last, such as that of an empty account.
        delay_s = self.rules.stuck_after_s * (len(slot.transactions) if is_refused else 1)
        if not has_elapsed(delay_s, slot.intents[0].changed_unix_s, self.clock.now_unix_s()):
            return None
        market, max_wei = self.lane.estimate_fees(), self.rules.max_fee_wei
        if is_refused:
            retries = self._retries[slot.nonce] = self._retries.get(slot.nonce, -1) + 1
            return choose_retry_fees(market, retries, max_wei)
        is_passed_over = False
        if is_next:
            head = self.reader.head().number
            is_passed_over = head >= self._stuck_at_block.setdefault(slot.current.hash, head) + _PASSED_BLOCKS
        fees = replacement_fees(slot.current.fees, market, max_wei, is_passed_over=is_passed_over)
        if fees is None:
            logger.warning(
                "nonce %d of %s is stuck: not mined, and its fees are not being raised",
                slot.nonce,
                slot.sender,
            )
        return fees

    def _repriced(self, slot: Slot, is_next: bool) -> Slot:
        """Sign and store a replacement with other fees if the slot is stuck; return the updated slot."""
        if slot.sender != self.lane.sender or (fees := self._choose_fees(slot, is_next)) is None:
            return slot
        now_unix_s = self.clock.now_unix_s()
        transaction = self.lane.sign_replacement(slot.current, fees)
        logger.warning(
            "nonce %d of %s was replaced with a maximum fee of %d wei", slot.nonce, slot.sender, fees.max_wei
        )
        intents = tuple(
            replace(intent, transaction_hash=transaction.hash, changed_unix_s=now_unix_s)
            for intent in slot.intents
        )
        others = tuple(each for each in slot.transactions if each.hash != transaction.hash)
        with self.database.write() as unit:
            if others == slot.transactions:
                unit[OutboxRepository].add_transaction(slot.sender, transaction, now_unix_s)
            unit[OutboxRepository].save_all(intents, slot.status)
        return replace(slot, intents=intents, transactions=(*others, transaction))

    def _fill_gap(self, mined_nonce: int, waiting: set[int]) -> bool:
        """Rebroadcast transactions that have no intent any more but whose nonce blocks later ones.

        This happens when a transaction reverts, its intent is retried in another slot, and a reorganisation
        then removes the first transaction's block.
        """
        for nonce in range(mined_nonce, max(waiting)):
            if nonce in waiting:
                continue
            with self.database.read() as unit:
                transactions = unit[OutboxRepository].list_transactions(self.lane.sender, nonce)
            if transactions and self._should_rebroadcast(transactions[-1]):
                logger.warning(
                    "nonce %d of %s is missing; rebroadcasting its transaction", nonce, self.lane.sender
                )
                self.lane.broadcast(transactions[-1])
                self._sent_unix_s[transactions[-1].hash] = self.clock.now_unix_s()
        return False

    def _should_rebroadcast(self, transaction: SignedTransaction) -> bool:
        last_sent_unix_s = self._sent_unix_s.get(transaction.hash)
        return last_sent_unix_s is None or has_elapsed(
            _REBROADCAST_S, last_sent_unix_s, self.clock.now_unix_s()
        )

    def _send(self, slot: Slot) -> None:
        """Broadcast the slot's transaction, or requeue its intents if it can never be mined."""
        now_unix_s = self.clock.now_unix_s()
        self._sent_unix_s[slot.current.hash] = now_unix_s
        try:
            with span("outbox.send", _span_attributes(slot)):
                self.lane.broadcast(slot.current)
        except NonceUsedError:
            self._handle_used_nonce(slot)
            return
        except ChainError as error:
            if isinstance(error, RpcRejectedError):
                self._refused.add(slot.current.hash)
            # Not an error if the mempool holds another transaction of this slot that pays more.
            if not any(
                self.lane.has_transaction(each.hash) for each in slot.transactions if each != slot.current
            ):
                raise
        else:
            self._refused.discard(slot.current.hash)
        after = {IntentStatus.SIGNED: IntentStatus.SENT, IntentStatus.REORGED: IntentStatus.RESENT}
        if slot.status in after:
            sent = [
                replace(intent, status=after[slot.status], changed_unix_s=now_unix_s)
                for intent in slot.intents
            ]
            with self.database.write() as unit:
                unit[OutboxRepository].save_all(sent, slot.status)
            with log_context(*sent):
                logger.info("%s: sent as %s", describe_intents(sent), slot.current.hash)

    def _handle_used_nonce(self, slot: Slot) -> None:
        """Handle a nonce that was mined, by one of the slot's transactions or by another program."""
        if self._settle(slot):
            return
        final = self._final_block()
        if slot.sender != self.lane.sender or final < 0 or self.lane.nonce_at(final) <= slot.nonce:
            # A reorganisation could still free the nonce and let our transaction be mined.
            logger.warning("nonce %d of %s was used by another program", slot.nonce, slot.sender)
            return
        logger.warning("nonce %d of %s is permanently used; requeueing its intents", slot.nonce, slot.sender)
        with self.database.write() as unit:
            for intent in slot.intents:
                unit[OutboxRepository].save(reset_to_queued(intent, self.clock.now_unix_s()), intent.status)
            unit[OutboxRepository].delete_transactions(slot.sender, slot.nonce)

    def _settle(self, slot: Slot) -> bool:
        """Store the intents' outcomes if one of the slot's transactions was mined; return whether so."""
        receipts = (self.lane.receipt(each.hash) for each in reversed(slot.transactions))
        if (receipt := next(filter(None, receipts), None)) is None:
            return False
        now_unix_s = self.clock.now_unix_s()
        for transaction in slot.transactions:
            self._sent_unix_s.pop(transaction.hash, None)
            self._stuck_at_block.pop(transaction.hash, None)
            self._refused.discard(transaction.hash)
        self._retries.pop(slot.nonce, None)
        shares = _split_evenly(receipt.gas_used, len(slot.intents))
        mined = [
            replace(
                intent,
                status=IntentStatus.MINED,
                changed_unix_s=now_unix_s,
                transaction_hash=receipt.transaction_hash,
                gas_used=intent.gas_used + gas,
                block_number=receipt.block_number,
                block_hash=receipt.block_hash,
            )
            for intent, gas in zip(slot.intents, shares, strict=True)
        ]
        reasons = {intent.id: _failure_reason(receipt, slot, intent) for intent in mined}
        taken = [each for each in mined if reasons[each.id] is None]
        with self.database.write() as unit:
            unit[OutboxRepository].save_all(taken, slot.status)
            for intent in mined:
                if (reason := reasons[intent.id]) is not None:
                    with log_context(intent):
                        _save_failure(unit, intent, slot.status, reason)
        if taken:
            with log_context(*taken):
                logger.info("%s: in block %d", describe_intents(taken), receipt.block_number)
        return True

    # Queued intents

    def _start(self, intents: Sequence[Intent]) -> bool:
        """Sign, store and broadcast a group of intents, batching as many per transaction as fit."""
        while intents:
            calls = [intent.call for intent in intents[:_MAX_BATCH_SIZE]]
            batch = self.lane.sign_batch(calls, self._next_nonce())
            if batch.refused and intents[0].is_one_shot and self._is_reorganising():
                # Something that it depends on, such as its task, may have been reorganised away and not be
                # back yet.
                logger.info("%s is deferred during a reorganisation: %s", intents[0].key, batch.refused[0])
                return False
            if (slot := self._store(batch, intents)) is not None:
                self._send(slot)
            done = {*batch.taken, *batch.refused}
            intents = [intent for index, intent in enumerate(intents) if index not in done]
        return True

    def _is_reorganising(self) -> bool:
        """Return whether intents await reinclusion, or the last indexed block has left the chain."""
        with self.database.read() as unit:
            if any(slot.status in AWAITING_REINCLUSION for slot in unit[OutboxRepository].open_slots()):
                return True
            last = unit[ProjectionRepository].last_block()
        return last is not None and self.reader.block(last.number).hash != last.hash

    def _store(self, batch: SignedBatch, intents: Sequence[Intent]) -> Slot | None:
        """Store the signed transaction and the refusals; return the new slot, if anything was signed."""
        transaction, now_unix_s = batch.transaction, self.clock.now_unix_s()
        signed = [
            replace(
                intents[index],
                status=IntentStatus.SIGNED,
                changed_unix_s=now_unix_s,
                sender=self.lane.sender,
                nonce=transaction.nonce,
                position=position,
                transaction_hash=transaction.hash,
            )
            for position, index in enumerate(batch.taken)
            if transaction is not None
        ]
        with self.database.write() as unit:
            for index, reason in batch.refused.items():
                # Nothing was sent, so the refusal is final.
                ended = replace(intents[index], is_final=True, changed_unix_s=now_unix_s)
                _refuse(unit, ended, reason, IntentStatus.QUEUED)
            if transaction is None:
                return None
            unit[OutboxRepository].save_all(signed, IntentStatus.QUEUED)
            unit[OutboxRepository].add_transaction(self.lane.sender, transaction, now_unix_s)
        return Slot(self.lane.sender, transaction.nonce, tuple(signed), (transaction,))

    def _next_nonce(self) -> int:
        """Return a nonce above all signed ones, because reorganised transactions are sent again."""
        with self.database.read() as unit:
            highest = unit[OutboxRepository].highest_nonce(self.lane.sender)
        return self.lane.next_nonce() if highest is None else max(self.lane.next_nonce(), highest + 1)

    # Mined intents

    def _final_block(self) -> int:
        return self.reader.head().number - self.rules.confirmations

    def _finalise(self) -> None:
        """Mark intents with enough confirmations as final, or as reorganised if their block is gone."""
        with self.database.read() as unit:
            pending = unit[OutboxRepository].list_unfinalised(self._final_block(), _MAX_FINALISED_PER_PASS)
        # A batch's intents share their receipt.
        get_receipt = cache(self.lane.receipt)
        after = [(each, self._finalised(each, get_receipt(each.transaction_hash))) for each in pending]
        if after:
            with self.database.write() as unit:
                for status in IntentStatus:
                    unit[OutboxRepository].save_all(
                        [changed for before, changed in after if before.status is status], status
                    )

    def _finalised(self, intent: Intent, receipt: Receipt | None) -> Intent:
        now_unix_s = self.clock.now_unix_s()
        if receipt is None or receipt.block_hash != intent.block_hash:
            with log_context(intent):
                logger.warning(
                    "intent %d (%s) was removed from its block by a reorganisation", intent.id, intent.key
                )
            return mark_reorganised(intent, now_unix_s)
        if intent.status is IntentStatus.REFUSED:
            return replace(intent, is_final=True)
        return replace(intent, status=IntentStatus.FINAL, changed_unix_s=now_unix_s, is_final=True)


def _span_attributes(slot: Slot) -> dict[str, Attribute]:
    return {
        "collegium.intents": [intent.id for intent in slot.intents],
        "collegium.kinds": [call_kind(intent.call) for intent in slot.intents],
        "collegium.correlation_ids": [intent.correlation_id or "none" for intent in slot.intents],
        "collegium.transaction": slot.current.hash,
    }


def _refuse(unit: UnitOfWork, intent: Intent, reason: str, expected: IntentStatus) -> None:
    refused = replace(intent, status=IntentStatus.REFUSED, error=reason)
    subject = get_call_subject(intent.call)
    logger.warning("intent %d (%s) is refused: %s", intent.id, intent.key, reason)
    facts = {"kind": subject.kind, "reason": reason}
    unit[OutboxRepository].save(refused, expected)
    unit[StreamRepository].append(
        Announcement("intent.refused", subject.task, subject.round, subject.node, facts),
        intent.changed_unix_s,
    )


def _is_batchable(intent: Intent) -> bool:
    """Only first attempts are batched; a retry goes alone so that its gas estimate gives the reason."""
    return isinstance(intent.call, RoundMessageCall) and intent.attempts == 1


def _failure_reason(receipt: Receipt, slot: Slot, intent: Intent) -> str | None:
    """Return why a mined call had no effect: None if it had, "" if it should be retried alone."""
    assert intent.position is not None, "an intent in a slot has a position"
    if receipt.succeeded:
        return receipt.skipped.get(intent.position)
    may_be_tried_alone = len(slot.intents) > 1 or (
        # After a reorganisation it may have been mined before a dependency that the hub did not relay.
        intent.is_one_shot and intent.attempts < MAX_REVERTS
    )
    return "" if may_be_tried_alone else "reverted in its block"


def _save_failure(unit: UnitOfWork, mined: Intent, expected: IntentStatus, reason: str) -> None:
    if reason == "":
        logger.warning(
            "intent %d (%s) had no effect; retrying it in its own transaction", mined.id, mined.key
        )
        alone = reset_to_queued(mined, mined.changed_unix_s)
        unit[OutboxRepository].save(replace(alone, attempts=mined.attempts + 1), expected)
    else:
        _refuse(unit, mined, reason, expected)


def _split_evenly(total: int, parts: int) -> list[int]:
    """Split a total into equal integer parts; the first gets the remainder."""
    share, rest = divmod(total, parts)
    return [share + rest, *[share] * (parts - 1)]


def log_context(*intents: Intent) -> AbstractContextManager[None]:
    """Add these outbox entries' IDs and correlation IDs to everything logged in the `with` block."""
    facts: dict[str, object] = {}
    if len(intents) == 1:
        (intent,) = intents
        facts = {"intent": intent.id, "kind": call_kind(intent.call), "correlation_id": intent.correlation_id}
    elif intents:
        facts = {"intents": [each.id for each in intents]}
        facts["correlation_ids"] = [each.correlation_id for each in intents]
    return bound_contextvars(**facts)


def describe_intents(intents: Sequence[Intent]) -> str:
    """Describe outbox entries for a log: the first one's ID and idempotency key, and how many follow."""
    more = f" and {len(intents) - 1} more" if len(intents) > 1 else ""
    return f"intent {intents[0].id} ({intents[0].key}){more}"
