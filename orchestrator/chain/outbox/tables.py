"""Database tables of intents and signed transactions."""

from typing import Any

from sqlalchemy import Index, LargeBinary, String, UniqueConstraint
from sqlalchemy.orm import Mapped, mapped_column

from collegium.common.database.base import AddressColumn, Base, BaseUnits, DigestText, RowNumber


class IntentRow(Base):
    """A stored ``Intent``."""

    __tablename__ = "outbox"
    __table_args__ = (
        UniqueConstraint("key", name="uq_outbox_key"),
        UniqueConstraint("sender", "nonce", "position", name="uq_outbox_slot"),
        Index("ix_outbox_status", "status"),
        Index("ix_outbox_round", "task", "round"),
        Index("ix_outbox_block_number", "block_number"),
        Index("ix_outbox_not_final", "is_final", "block_number"),
        Index("ix_outbox_node", "node", "changed_unix_s"),
    )

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True)
    key: Mapped[str] = mapped_column(String(200))
    kind: Mapped[str] = mapped_column(String(20))
    task: Mapped[int | None]
    round: Mapped[int | None]
    node: Mapped[str | None] = mapped_column(AddressColumn)
    payload: Mapped[dict[str, Any]]
    status: Mapped[str] = mapped_column(String(10))
    attempts: Mapped[int]
    created_unix_s: Mapped[int]
    changed_unix_s: Mapped[int]
    sender: Mapped[str | None] = mapped_column(AddressColumn)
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
    """A signed transaction, stored before its first broadcast."""

    __tablename__ = "transactions"
    __table_args__ = (
        UniqueConstraint("hash", name="uq_transactions_hash"),
        Index("ix_transactions_slot", "sender", "nonce"),
    )

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True)
    hash: Mapped[str] = mapped_column(DigestText)
    sender: Mapped[str] = mapped_column(AddressColumn)
    nonce: Mapped[int]
    raw: Mapped[bytes] = mapped_column(LargeBinary)
    max_wei: Mapped[int] = mapped_column(BaseUnits)
    tip_wei: Mapped[int] = mapped_column(BaseUnits)
    signed_unix_s: Mapped[int]
