"""The tables of the hub's own records, and the types of columns that all tables share.

Amounts of token exceed 64 bits and are kept as decimal text; times are unix seconds.
"""

from typing import Any

from sqlalchemy import (
    JSON,
    BigInteger,
    Dialect,
    Float,
    Index,
    Integer,
    LargeBinary,
    String,
    UniqueConstraint,
)
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column
from sqlalchemy.types import TypeDecorator


class BaseUnits(TypeDecorator[int]):
    """A token amount: up to 78 decimal digits."""

    impl = String(78)
    cache_ok = True

    def process_bind_param(self, value: int | None, dialect: Dialect) -> str | None:
        """To the database."""
        return None if value is None else str(value)

    def process_result_value(self, value: str | None, dialect: Dialect) -> int | None:
        """From the database."""
        return None if value is None else int(value)


Address = String(42)
DigestText = String(66)
# SQLite numbers rows by itself only in a column of type INTEGER.
RowNumber = BigInteger().with_variant(Integer, "sqlite")


class Base(DeclarativeBase):
    """All tables."""

    type_annotation_map = {int: BigInteger, dict[str, Any]: JSON}  # noqa: RUF012


class NodeNameRow(Base):
    """A node's display name; kept when the projection is built again."""

    __tablename__ = "node_names"

    node: Mapped[str] = mapped_column(Address, primary_key=True)
    name: Mapped[str] = mapped_column(String(100))


class TaskOrderRow(Base):
    """A task as ordered."""

    __tablename__ = "task_orders"

    spec_digest: Mapped[str] = mapped_column(DigestText, primary_key=True)
    name: Mapped[str] = mapped_column(String(100))
    call_key: Mapped[str] = mapped_column(String(200))
    pool: Mapped[int] = mapped_column(BaseUnits)
    created_unix_s: Mapped[int]


class IntentRow(Base):
    """An intent of the outbox."""

    __tablename__ = "outbox"
    __table_args__ = (
        UniqueConstraint("key", name="uq_outbox_key"),
        UniqueConstraint("sender", "nonce", "position", name="uq_outbox_slot"),
        Index("ix_outbox_status", "status"),
        Index("ix_outbox_round", "task", "round"),
        Index("ix_outbox_block_number", "block_number"),
        Index("ix_outbox_node", "node", "changed_unix_s"),
    )

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True)
    key: Mapped[str] = mapped_column(String(200))
    kind: Mapped[str] = mapped_column(String(20))
    task: Mapped[int | None]
    round: Mapped[int | None]
    node: Mapped[str | None] = mapped_column(Address)
    payload: Mapped[dict[str, Any]]
    status: Mapped[str] = mapped_column(String(10))
    attempts: Mapped[int]
    created_unix_s: Mapped[int]
    changed_unix_s: Mapped[int]
    sender: Mapped[str | None] = mapped_column(Address)
    nonce: Mapped[int | None]
    position: Mapped[int | None]
    transaction_hash: Mapped[str | None] = mapped_column(DigestText)
    gas_used: Mapped[int]
    block_number: Mapped[int | None]
    block_hash: Mapped[str | None] = mapped_column(DigestText)
    is_final: Mapped[bool]
    error: Mapped[str | None] = mapped_column(String(500))
    correlation_id: Mapped[str | None] = mapped_column(String(64))
    is_charged: Mapped[bool]


class TransactionRow(Base):
    """A transaction that was signed; stored before it was ever sent."""

    __tablename__ = "transactions"
    __table_args__ = (
        UniqueConstraint("hash", name="uq_transactions_hash"),
        Index("ix_transactions_slot", "sender", "nonce"),
    )

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True)
    hash: Mapped[str] = mapped_column(DigestText)
    sender: Mapped[str] = mapped_column(Address)
    nonce: Mapped[int]
    raw: Mapped[bytes] = mapped_column(LargeBinary)
    most_wei: Mapped[int] = mapped_column(BaseUnits)
    tip_wei: Mapped[int] = mapped_column(BaseUnits)
    signed_unix_s: Mapped[int]


class LeaseRow(Base):
    """The worker's lease; one row."""

    __tablename__ = "worker_lease"

    id: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    holder: Mapped[str] = mapped_column(String(100))
    fence: Mapped[int]
    expires_unix_s: Mapped[int]


class WitnessRow(Base):
    """An RPC endpoint when it was last looked at."""

    __tablename__ = "chain_witnesses"

    position: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    name: Mapped[str] = mapped_column(String(40))
    head: Mapped[int | None]
    checked_unix_s: Mapped[int]
    fault: Mapped[str | None] = mapped_column(String(300))
    is_disputed: Mapped[bool]


class EvaluationRow(Base):
    """An evaluation."""

    __tablename__ = "evaluations"

    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    round: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    name: Mapped[str] = mapped_column(String(100), primary_key=True)
    digest: Mapped[str] = mapped_column(DigestText)
    records: Mapped[int]
    correct: Mapped[int]
    accuracy: Mapped[float] = mapped_column(Float)
    interval_low: Mapped[float] = mapped_column(Float)
    interval_high: Mapped[float] = mapped_column(Float)
    loss_nats: Mapped[float] = mapped_column(Float)


class FlowerRunRow(Base):
    """A submission of a round's conductor."""

    __tablename__ = "flower_runs"
    __table_args__ = (Index("ix_flower_runs_round", "task", "round"),)

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True)
    task: Mapped[int]
    round: Mapped[int]
    run_id: Mapped[str | None] = mapped_column(String(40))
    status: Mapped[str] = mapped_column(String(12))
    changed_unix_s: Mapped[int]
    error: Mapped[str | None] = mapped_column(String(500))


class StreamRow(Base):
    """One line of what happened."""

    __tablename__ = "event_stream"
    # A number is never given twice, also not after rows were removed: followers resume by it.
    __table_args__ = {"sqlite_autoincrement": True}  # noqa: RUF012

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True)
    created_unix_s: Mapped[int]
    kind: Mapped[str] = mapped_column(String(40))
    task: Mapped[int | None]
    round: Mapped[int | None]
    node: Mapped[str | None] = mapped_column(Address)
    facts: Mapped[dict[str, Any]]


class IdempotencyRow(Base):
    """A request that carries an ``Idempotency-Key``; ``status`` is null while it has no answer."""

    __tablename__ = "idempotency_keys"

    scope: Mapped[str] = mapped_column(String(64), primary_key=True)
    token: Mapped[str] = mapped_column(String(32))
    account: Mapped[str] = mapped_column(String(250), index=True)
    fingerprint: Mapped[str] = mapped_column(String(64))
    claimed_unix_s: Mapped[int] = mapped_column(index=True)
    status: Mapped[int | None]
    headers: Mapped[dict[str, Any]]
    body: Mapped[bytes | None] = mapped_column(LargeBinary)
