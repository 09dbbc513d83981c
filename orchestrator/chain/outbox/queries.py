"""Database access for the outbox. Status changes use optimistic locking on the previous status."""

from collections.abc import Iterable, Sequence
from dataclasses import fields, replace
from itertools import groupby
from typing import Any, cast

from sqlalchemy import CursorResult, Row, String, bindparam, delete, func, insert, select, tuple_, update
from sqlalchemy import cast as as_type
from sqlalchemy.exc import IntegrityError

from collegium.common.chain.transactions import Fees, SignedTransaction
from collegium.common.web.errors import ConflictError
from collegium.common.web.keyset import Page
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
from orchestrator.chain.ports import CALLS, Call
from orchestrator.database import Repository

_IN_FLIGHT = tuple(sorted(status.value for status in IN_FLIGHT))
_ERROR_LENGTH = 500
_MUTABLE_FIELDS = tuple(
    field.name for field in fields(Intent) if field.name not in ("id", "key", "call", "status")
)
"""Fields of ``Intent`` that map directly to columns of the same name."""
_APPROVAL = "approval"
# A Core insert is several times faster than the ORM.
_ADD = insert(IntentRow.__table__).returning(IntentRow.__table__.c.id)  # type: ignore[arg-type]


class OutboxRepository(Repository):
    """Queries and updates of intents and their signed transactions."""

    def add(
        self,
        key: str,
        call: Call,
        round_number: int | None,
        now_unix_s: int,
        correlation_id: str | None = None,
    ) -> Intent:
        """Queue a contract call and return its new outbox entry.

        Args:
            key: The idempotency key, which must be unused.
            call: The contract call.
            round_number: The round to attribute the call to, if the call itself names none.
            now_unix_s: The current time.
            correlation_id: The ID of the request or decision that caused the call.
        """
        intent = Intent(0, key, call, IntentStatus.QUEUED, 1, now_unix_s, correlation_id=correlation_id)
        fixed = {"key": key, "payload": encode_call(call), "created_unix_s": now_unix_s, "is_charged": False}
        values = _values(intent) | vars(get_call_subject(call, round_number)) | fixed
        # Other pending rows, such as audit entries, can be flushed together later.
        with self._session.no_autoflush:
            return replace(intent, id=self._session.execute(_ADD, values).scalar_one())

    def by_key(self, key: str) -> Intent | None:
        """Return the outbox call with this idempotency key, or None."""
        return self.by_keys([key]).get(key)

    def by_keys(self, keys: Sequence[str]) -> dict[str, Intent]:
        """Return the outbox calls that exist for these idempotency keys, by key."""
        rows = self._session.scalars(select(IntentRow).where(IntentRow.key.in_(keys)))
        return {row.key: _intent(row) for row in rows}

    def by_id(self, intent_id: int) -> Intent | None:
        """Return the outbox call with this ID, or None."""
        row = self._session.get(IntentRow, intent_id)
        return None if row is None else _intent(row)

    def queued(self) -> list[Intent]:
        """Return the contract calls that have no signed transaction yet, oldest first."""
        query = select(IntentRow).where(IntentRow.status == IntentStatus.QUEUED.value).order_by(IntentRow.id)
        return [_intent(row) for row in self._session.scalars(query)]

    def open_slots(self) -> list[Slot]:
        """Return the signed but unmined transactions, grouped and ordered by sender and nonce.

        Each `Slot` holds the contract calls of one nonce and every transaction that was signed for it.
        """
        query = (
            select(IntentRow)
            .where(IntentRow.status.in_(_IN_FLIGHT))
            .order_by(IntentRow.sender, IntentRow.nonce, IntentRow.position)
        )
        found = list(self._session.scalars(query))
        transactions = self._transactions({_slot_key(row) for row in found}) if found else {}
        return [
            Slot(*slot_key, tuple(map(_intent, rows)), tuple(transactions.get(slot_key, ())))
            for slot_key, rows in groupby(found, key=_slot_key)
        ]

    def settled_from_block(self, block_number: int) -> list[Intent]:
        """Return the outbox calls mined in this block or later, ordered by ID."""
        query = select(IntentRow).where(IntentRow.block_number >= block_number).order_by(IntentRow.id)
        return [_intent(row) for row in self._session.scalars(query)]

    def newest_before(
        self,
        intent_id: int,
        limit: int,
        *,
        status: IntentStatus | None,
        task: int | None,
        round_number: int | None = None,
        node: str | None = None,
    ) -> Page[Intent]:
        """Return a page of the outbox's contract calls (intents), newest first.

        Args:
            intent_id: Return only intents with a lower ID.
            limit: Maximum number of intents.
            status: Filter by status, or None.
            task: Filter by task, or None.
            round_number: Filter by round, or None.
            node: Leave out the calls that relay other nodes' messages.
        """
        query = select(IntentRow).where(IntentRow.id < intent_id).order_by(IntentRow.id.desc())
        if status is not None:
            query = query.where(IntentRow.status == status.value)
        if task is not None:
            query = query.where(IntentRow.task == task)
        if round_number is not None:
            query = query.where(IntentRow.round == round_number)
        if node is not None:
            query = query.where((IntentRow.node == node) | IntentRow.node.is_(None))
        found = self._session.scalars(query.limit(limit + 1)).all()
        return Page.from_rows(found, limit, lambda row: (row.id,)).map(_intent)

    def list_unfinalised(self, block_number: int, limit: int) -> list[Intent]:
        """Return up to ``limit`` outbox calls that are mined but not yet marked as final, oldest first.

        Only calls mined at or before ``block_number`` are included.
        """
        query = (
            select(IntentRow)
            .where(IntentRow.block_number <= block_number, IntentRow.is_final.is_(False))
            .order_by(IntentRow.block_number, IntentRow.id)
            .limit(limit)
        )
        return [_intent(row) for row in self._session.scalars(query)]

    def gas_by_round(self, task: int, first: int, last: int) -> dict[int, dict[str, int]]:
        """Return the gas used by round and kind of call, omitting rounds that used none.

        Args:
            task: The task's number.
            first: The first round to include.
            last: The last round to include.
        """
        query = (
            select(IntentRow.round, IntentRow.kind, func.sum(IntentRow.gas_used))
            .where(IntentRow.task == task, IntentRow.round.between(first, last), IntentRow.gas_used > 0)
            .group_by(IntentRow.round, IntentRow.kind)
        )
        gas: dict[int, dict[str, int]] = {}
        # Sort in Python, because databases differ in their collation.
        for round_number, kind, used in sorted(self._session.execute(query)):
            assert round_number is not None, "the query filters by round"
            gas.setdefault(round_number, {})[kind] = int(used)
        return gas

    def find_rounds_by_digest(self, digest: str) -> list[tuple[int | None, int | None]]:
        """Return the task and round, if any, of the calls that contain a digest, whatever their status."""
        query = select(IntentRow.task, IntentRow.round).where(
            as_type(IntentRow.payload, String).contains(digest, autoescape=True)
        )
        return list(self._session.execute(query.distinct()).tuples())

    def list_adapter_digests(self, task: int, round_number: int) -> list[str]:
        """Return the digests of the proposals that the hub was asked to relay in a round, opened or not."""
        digest = IntentRow.payload["adapter_digest"].as_string()
        query = select(digest).where(IntentRow.task == task, IntentRow.round == round_number)
        return list(filter(None, self._session.scalars(query)))

    def gas_by_kind(self) -> dict[str, int]:
        """Return the total gas ever used, by kind of call."""
        query = select(IntentRow.kind, func.sum(IntentRow.gas_used)).group_by(IntentRow.kind)
        return {kind: int(gas) for kind, gas in self._session.execute(query)}

    def charge(self, intent: Intent) -> None:
        """Mark a contract call so that its gas, over all attempts, counts against its node's daily quota."""
        self._session.execute(update(IntentRow).filter_by(id=intent.id).values(is_charged=True))

    def charged_gas(self, node: str, since_unix_s: int) -> int:
        """Return how much of a node's gas quota the hub has spent on relaying its contract calls.

        Counts the calls that were marked with `charge` and last updated at or after ``since_unix_s``.
        """
        query = select(func.sum(IntentRow.gas_used)).where(
            IntentRow.node == node, IntentRow.changed_unix_s >= since_unix_s, IntentRow.is_charged
        )
        return int(self._session.scalar(query) or 0)

    def has_approval(self, node: str, task: int) -> bool:
        """Return whether the outbox has a call, of any status, that relays a node's approval of a task."""
        query = select(IntentRow.id).where(
            IntentRow.node == node, IntentRow.task == task, IntentRow.kind == _APPROVAL
        )
        return self._session.scalar(query.limit(1)) is not None

    def has_calls_since(self, types: Iterable[type[Call]], status: IntentStatus, unix_s: int) -> bool:
        """Return whether a call of one of these types has reached this status since `unix_s`."""
        query = select(IntentRow.id).where(
            IntentRow.status == status.value,
            IntentRow.kind.in_([CALLS[each][0] for each in types]),
            IntentRow.changed_unix_s >= unix_s,
        )
        return self._session.scalar(query.limit(1)) is not None

    def backlog(self) -> Sequence[Row[str, int, int]]:
        """Count the outbox's contract calls by status.

        Each row has the `status`, the number of calls (`intents`), and the creation time of the oldest one
        (`oldest_unix_s`).
        """
        oldest = func.min(IntentRow.created_unix_s).label("oldest_unix_s")
        query = select(IntentRow.status, func.count().label("intents"), oldest).group_by(IntentRow.status)
        return self._session.execute(query).all()

    def add_transaction(self, sender: str, transaction: SignedTransaction, now_unix_s: int) -> None:
        """Store a signed transaction. This must be committed before it is broadcast.

        Args:
            sender: The signing account.
            transaction: The signed transaction.
            now_unix_s: The current time.
        """
        signed = {"hash": transaction.hash, "nonce": transaction.nonce, "raw": transaction.raw}
        self._session.add(
            TransactionRow(sender=sender, signed_unix_s=now_unix_s, **signed, **vars(transaction.fees))
        )

    def list_transactions(self, sender: str, nonce: int) -> tuple[SignedTransaction, ...]:
        """Return all transactions signed for this sender and nonce, oldest first."""
        return tuple(self._transactions({(sender, nonce)}).get((sender, nonce), ()))

    def delete_transactions(self, sender: str, nonce: int) -> None:
        """Delete the transactions of a sender and nonce that can no longer be mined."""
        self._session.execute(
            delete(TransactionRow).where(TransactionRow.sender == sender, TransactionRow.nonce == nonce)
        )

    def highest_nonce(self, sender: str) -> int | None:
        """Return the highest nonce among the sender's stored transactions, or None."""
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
        """Queue a contract call in the outbox again, count another attempt, and return the updated entry.

        Used when the chain rejected the call, or when a chain reorganisation changed its effect.

        Args:
            intent: The call's outbox entry, as it was read.
            call: The call to send, which replaces the previous one.
            now_unix_s: The current time.
            correlation_id: The ID of the request or decision that caused this attempt.

        Raises:
            ConflictError: The intent's status has changed since it was read.
        """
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
        """Update an outbox call (intent), provided that its stored status is still ``expected``.

        Raises:
            ConflictError: The stored status differs, or another intent has the same position in the same
                transaction.
        """
        self.save_all([intent], expected)

    def save_all(self, intents: Sequence[Intent], expected: IntentStatus) -> None:
        """Update several outbox calls (intents), provided that each stored status is still ``expected``.

        Raises:
            ConflictError: A stored status differs, or two intents have the same position in a transaction.
        """
        if not intents:
            return
        # Use Core, so that one prepared statement serves a batch of a hundred.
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
            raise ConflictError("another intent already has this position in the transaction") from error
        if result.rowcount != len(intents):
            raise ConflictError(f"some of {len(intents)} intents are no longer {expected.value}")


def _values(intent: Intent) -> dict[str, Any]:
    """Return an intent's mutable values by column name."""
    error = None if intent.error is None else intent.error[:_ERROR_LENGTH]
    return {name: getattr(intent, name) for name in _MUTABLE_FIELDS} | {
        "status": intent.status.value,
        "error": error,
    }


def _intent(row: IntentRow) -> Intent:
    changing = {name: getattr(row, name) for name in _MUTABLE_FIELDS}
    return Intent(row.id, row.key, decode_call(row.kind, row.payload), IntentStatus(row.status), **changing)


def _slot_key(row: IntentRow) -> tuple[str, int]:
    assert row.sender is not None, "an intent in flight has a sender and a nonce"
    assert row.nonce is not None, "an intent in flight has a sender and a nonce"
    return row.sender, row.nonce
