"""The table of evaluations."""

from sqlalchemy import Float, String
from sqlalchemy.orm import Mapped, mapped_column

from orchestrator.database.base import DigestText, Record


class EvaluationRecord(Record):
    """How one adapter did on a test set; round 0 is the genesis adapter, the base model."""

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
