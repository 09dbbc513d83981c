"""The table of evaluations."""

from typing import Any

from sqlalchemy import JSON, Float, String
from sqlalchemy.orm import Mapped, mapped_column

from orchestrator.database.base import DigestText, Record


class EvaluationRecord(Record):
    """How one adapter did on a test set; round 0 is the initial adapter, the base model."""

    __tablename__ = "evaluations"

    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    round: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    name: Mapped[str] = mapped_column(String(100), primary_key=True)
    digest: Mapped[str] = mapped_column(DigestText, index=True)
    records: Mapped[int]
    correct: Mapped[int | None]
    loss_nats: Mapped[float] = mapped_column(Float)
    test_set_digest: Mapped[str | None] = mapped_column(DigestText, default=None)
    # Not read for lists: there may be a thousand.
    strata: Mapped[list[dict[str, Any]]] = mapped_column(JSON, deferred=True, default_factory=list)
    """Each one's ``name``, ``records`` and ``correct``."""
