"""Database table for the event stream."""

from typing import Any

from sqlalchemy import Index, String
from sqlalchemy.orm import Mapped, mapped_column

from collegium.common.database.base import AddressColumn, Base, RowNumber


class StreamRow(Base):
    """One event."""

    __tablename__ = "event_stream"
    is_state = False
    # Ids are never reused, even after deletion, because subscribers resume from them.
    __table_args__ = (Index("ix_event_stream_round", "task", "round"), {"sqlite_autoincrement": True})

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True)
    created_unix_s: Mapped[int]
    kind: Mapped[str] = mapped_column(String(40))
    task: Mapped[int | None]
    round: Mapped[int | None]
    node: Mapped[str | None] = mapped_column(AddressColumn)
    facts: Mapped[dict[str, Any]]
