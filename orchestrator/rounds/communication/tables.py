"""Database table for the bytes that networks transferred."""

from sqlalchemy import String
from sqlalchemy.orm import Mapped, mapped_column

from orchestrator.database.base import Address, Record


class TrafficRecord(Record):
    """One network's self-reported bytes in a round, for one tier and for training or voting."""

    __tablename__ = "round_traffic"

    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    round: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    node: Mapped[str] = mapped_column(Address, primary_key=True)
    tier: Mapped[str] = mapped_column(String(10), primary_key=True)
    activity: Mapped[str] = mapped_column(String(10), primary_key=True)
    sent_bytes: Mapped[int]
    received_bytes: Mapped[int]
