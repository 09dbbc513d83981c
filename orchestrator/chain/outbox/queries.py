"""The outbox in a table; a stored status may only move on from the status that its writer saw."""

from collections.abc import Sequence
from dataclasses import fields, replace
from itertools import groupby
from typing import Any, cast

from sqlalchemy import CursorResult, Row, String, bindparam, delete, func, insert, select, tuple_, update
from sqlalchemy import cast as as_type
from sqlalchemy.exc import IntegrityError

from collegium.chain.transactions import Fees, SignedTransaction
from contracts.api.ledger import IntentStatus
from orchestrator.chain.outbox.rules import (
    IN_FLIGHT,
    Intent,
    Slot,
    decode_call,
    encode_call,
    get_call_subject,
    reset_to_queued,
)
from orchestrator.chain.outbox.tables import IntentRow, TransactionRow
from orchestrator.chain.ports import Call
from orchestrator.common.errors import ConflictError
from orchestrator.database import Repository

_IN_FLIGHT = tuple(sorted(status.value for status in IN_FLIGHT))
_ERROR_LENGTH = 500
_MUTABLE_FIELDS = tuple(
    field.name for field in fields(Intent) if field.name not in ("id", "key", "call", "status")
)
"""Fields of an intent that are stored as they are, each in the column of its name."""
_APPROVAL = "approval"
# Not by the ORM, which takes several times as long for a row.
_ADD = insert(IntentRow.__table__).returning(IntentRow.__table__.c.id)  # type: ignore[arg-type]


class OutboxRepository(Repository):
    """Intents, in the order they were queued."""

    def add(
        self,
        key: str,
        call: Call,
        round_number: int | None,
        now_unix_s: int,
        correlation_id: str | None = None,
    ) -> Intent:
        """Queue a new intent. The key must be new."""
        intent = Intent(0, key, call, IntentStatus.QUEUED, 1, now_unix_s, correlation_id=correlation_id)
        fixed = {"key": key, "payload": encode_call(call), "created_unix_s": now_unix_s, "is_charged": False}
        values = _values(intent) | vars(get_call_subject(call, round_number)) | fixed
        # What else waits to be written (rows of the audit log) can be written all at once later.
        with self._session.no_autoflush:
            return replace(intent, id=self._session.execute(_ADD, values).scalar_one())

    def by_key(self, key: str) -> Intent | None:
        """The intent of that key."""
        row = self._session.scalar(select(IntentRow).where(IntentRow.key == key))
        return None if row is None else _intent(row)

    def by_keys(self, keys: Sequence[str]) -> dict[str, Intent]:
        """The intents of those keys, as far as there are any."""
        rows = self._session.scalars(select(IntentRow).where(IntentRow.key.in_(keys)))
        return {row.key: _intent(row) for row in rows}

    def by_id(self, intent_id: int) -> Intent | None:
        """The intent of that number."""
        row = self._session.get(IntentRow, intent_id)
        return None if row is None else _intent(row)

    def queued(self) -> list[Intent]:
        """Intents that wait for a transaction, oldest first."""
        query = select(IntentRow).where(IntentRow.status == IntentStatus.QUEUED.value).order_by(IntentRow.id)
        return [_intent(row) for row in self._session.scalars(query)]

    def has_queued(self) -> bool:
        """Whether any intent waits for a transaction."""
        query = select(IntentRow.id).where(IntentRow.status == IntentStatus.QUEUED.value).limit(1)
        return self._session.scalar(query) is not None

    def open_slots(self) -> list[Slot]:
        """Slots whose intents are in flight, by sender and nonce."""
        query = (
            select(IntentRow)
            .where(IntentRow.status.in_(_IN_FLIGHT))
            .order_by(IntentRow.sender, IntentRow.nonce, IntentRow.position)
        )
        found = list(self._session.scalars(query))
        transactions = self._transactions({_slot_key(row) for row in found})
        return [
            Slot(*slot_key, tuple(map(_intent, rows)), tuple(transactions.get(slot_key, ())))
            for slot_key, rows in groupby(found, key=_slot_key)
        ]

    def settled_from_block(self, block_number: int) -> list[Intent]:
        """Intents whose transaction was mined at that block or later, by number."""
        query = select(IntentRow).where(IntentRow.block_number >= block_number).order_by(IntentRow.id)
        return [_intent(row) for row in self._session.scalars(query)]

    def newest_before(
        self, intent_id: int, limit: int, *, status: IntentStatus | None, task: int | None
    ) -> list[Intent]:
        """The intents before a number, newest first, in a status or of a task where one is named."""
        query = select(IntentRow).where(IntentRow.id < intent_id).order_by(IntentRow.id.desc()).limit(limit)
        if status is not None:
            query = query.where(IntentRow.status == status.value)
        if task is not None:
            query = query.where(IntentRow.task == task)
        return [_intent(row) for row in self._session.scalars(query)]

    def to_finalise(self, block_number: int, limit: int) -> list[Intent]:
        """Intents mined at that block or before whose end is not final yet, by block and number."""
        query = (
            select(IntentRow)
            .where(IntentRow.block_number <= block_number, IntentRow.is_final.is_(False))
            .order_by(IntentRow.block_number, IntentRow.id)
            .limit(limit)
        )
        return [_intent(row) for row in self._session.scalars(query)]

    def gas_by_round(self, task: int, first: int, last: int) -> dict[int, dict[str, int]]:
        """Gas used per kind of call, for each round from ``first`` to ``last`` that used any."""
        query = (
            select(IntentRow.round, IntentRow.kind, func.sum(IntentRow.gas_used))
            .where(IntentRow.task == task, IntentRow.round.between(first, last), IntentRow.gas_used > 0)
            .group_by(IntentRow.round, IntentRow.kind)
        )
        gas: dict[int, dict[str, int]] = {}
        # Sorted here: databases order text by different rules.
        for round_number, kind, used in sorted(self._session.execute(query)):
            assert round_number is not None, "it lies between two numbers"
            gas.setdefault(round_number, {})[kind] = int(used)
        return gas

    def references_digest(self, digest: str) -> bool:
        """Whether the call of any intent, whatever became of it, names the digest."""
        query = select(IntentRow.id).where(
            as_type(IntentRow.payload, String).contains(digest, autoescape=True)
        )
        return self._session.scalar(query.limit(1)) is not None

    def gas_by_kind(self) -> dict[str, int]:
        """Gas used per kind of call, ever."""
        query = select(IntentRow.kind, func.sum(IntentRow.gas_used)).group_by(IntentRow.kind)
        return {kind: int(gas) for kind, gas in self._session.execute(query)}

    def charge(self, intent: Intent) -> None:
        """Count the intent's gas, from its first transaction on, against its node's allowance."""
        self._session.execute(update(IntentRow).filter_by(id=intent.id).values(is_charged=True))

    def charged_gas(self, node: str, since_unix_s: int) -> int:
        """The gas of a node's charged intents that changed at that time or later."""
        query = select(func.sum(IntentRow.gas_used)).where(
            IntentRow.node == node, IntentRow.changed_unix_s >= since_unix_s, IntentRow.is_charged
        )
        return int(self._session.scalar(query) or 0)

    def has_approval(self, node: str, task: int) -> bool:
        """Whether any approval of a task by a node was ever recorded, whatever became of it."""
        query = select(IntentRow.id).where(
            IntentRow.node == node, IntentRow.task == task, IntentRow.kind == _APPROVAL
        )
        return self._session.scalar(query.limit(1)) is not None

    def backlog(self) -> Sequence[Row[str, int, int]]:
        """For each ``status``, how many ``intents`` have it, and when the oldest was queued."""
        oldest = func.min(IntentRow.created_unix_s).label("oldest_unix_s")
        query = select(IntentRow.status, func.count().label("intents"), oldest).group_by(IntentRow.status)
        return self._session.execute(query).all()

    def add_transaction(self, sender: str, transaction: SignedTransaction, now_unix_s: int) -> None:
        """Keep a transaction that was signed for a slot."""
        signed = {"hash": transaction.hash, "nonce": transaction.nonce, "raw": transaction.raw}
        self._session.add(
            TransactionRow(sender=sender, signed_unix_s=now_unix_s, **signed, **vars(transaction.fees))
        )

    def list_transactions(self, sender: str, nonce: int) -> tuple[SignedTransaction, ...]:
        """All transactions signed for a slot, oldest first."""
        return tuple(self._transactions({(sender, nonce)}).get((sender, nonce), ()))

    def delete_transactions(self, sender: str, nonce: int) -> None:
        """Drop the transactions of a slot that can never be mined."""
        self._session.execute(
            delete(TransactionRow).where(TransactionRow.sender == sender, TransactionRow.nonce == nonce)
        )

    def highest_nonce(self, sender: str) -> int | None:
        """The highest nonce that a transaction of the sender was signed for."""
        return self._session.scalar(
            select(func.max(TransactionRow.nonce)).where(TransactionRow.sender == sender)
        )

    def _transactions(
        self, slot_keys: set[tuple[str, int]]
    ) -> dict[tuple[str, int], list[SignedTransaction]]:
        query = (
            select(TransactionRow)
            .where(tuple_(TransactionRow.sender, TransactionRow.nonce).in_(sorted(slot_keys)))
            .order_by(TransactionRow.id)
        )
        found: dict[tuple[str, int], list[SignedTransaction]] = {}
        for row in self._session.scalars(query):
            fees = Fees(row.max_wei, row.tip_wei)
            transaction = SignedTransaction(row.hash, row.raw, row.nonce, fees)
            found.setdefault((row.sender, row.nonce), []).append(transaction)
        return found

    def requeue(
        self, intent: Intent, call: Call, now_unix_s: int, correlation_id: str | None = None
    ) -> Intent:
        """Queue an intent again that was refused or went astray, with a new call, for whoever asks now."""
        again = replace(
            reset_to_queued(intent, now_unix_s),
            call=call,
            attempts=intent.attempts + 1,
            correlation_id=correlation_id,
        )
        self.save(again, intent.status)
        self._session.execute(update(IntentRow).filter_by(id=intent.id).values(payload=encode_call(call)))
        return again

    def save(self, intent: Intent, expected: IntentStatus) -> None:
        """Store an intent's new state.

        Raises:
            Conflict: its stored status is not ``expected``, or another intent holds its place in the slot.
        """
        self.save_all([intent], expected)

    def save_all(self, intents: Sequence[Intent], expected: IntentStatus) -> None:
        """Store the new states of several intents that had one status. Raises Conflict as ``save``."""
        if not intents:
            return
        # Not by the ORM: one statement prepared once, for a batch of a hundred.
        table = IntentRow.__table__
        statement = (
            update(IntentRow.__table__)  # type: ignore[arg-type]
            .where(table.c.id == bindparam("of_id"), table.c.status == expected.value)
            .values({name: bindparam(f"new_{name}") for name in _values(intents[0])})
        )
        parameters = [
            {"of_id": intent.id, **{f"new_{name}": value for name, value in _values(intent).items()}}
            for intent in intents
        ]
        try:
            result = cast(CursorResult[Any], self._session.execute(statement, parameters))
        except IntegrityError as error:
            raise ConflictError("another intent holds the place of one of them in the slot") from error
        if result.rowcount != len(intents):
            raise ConflictError(f"some of {len(intents)} intents are no longer {expected.value}")


def _values(intent: Intent) -> dict[str, Any]:
    """What may change of an intent, by column."""
    error = None if intent.error is None else intent.error[:_ERROR_LENGTH]
    return {name: getattr(intent, name) for name in _MUTABLE_FIELDS} | {
        "status": intent.status.value,
        "error": error,
    }


def _intent(row: IntentRow) -> Intent:
    changing = {name: getattr(row, name) for name in _MUTABLE_FIELDS}
    return Intent(row.id, row.key, decode_call(row.kind, row.payload), IntentStatus(row.status), **changing)


def _slot_key(row: IntentRow) -> tuple[str, int]:
    assert row.sender is not None, "what is in flight has a slot"
    assert row.nonce is not None, "what is in flight has a slot"
    return row.sender, row.nonce
