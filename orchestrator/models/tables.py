"""Database tables for evaluations and validations."""

from typing import Any

from sqlalchemy import JSON, Float, String, Text
from sqlalchemy.orm import Mapped, mapped_column

from collegium.common.database.base import Address, DigestText, Record


class EvaluationRecord(Record):
    """One adapter's result on a test set. Round 0 is the initial adapter."""

    __tablename__ = "evaluations"

    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    round: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    name: Mapped[str] = mapped_column(String(100), primary_key=True)
    digest: Mapped[str] = mapped_column(DigestText, index=True)
    records: Mapped[int]
    correct: Mapped[int | None]
    loss_nats: Mapped[float] = mapped_column(Float)
    test_set_digest: Mapped[str | None] = mapped_column(DigestText, default=None)
    # Deferred, because lists do not need it and it can have a thousand entries.
    strata: Mapped[list[dict[str, Any]]] = mapped_column(JSON, deferred=True, default_factory=list)
    """`name`, `records` and `correct` of each stratum."""
    metrics: Mapped[list[dict[str, Any]]] = mapped_column(JSON, server_default="[]", default_factory=list)


class ValidationReport(Record):
    """A network's latest `NetworkValidation` of a model, as JSON."""

    __tablename__ = "validation_reports"

    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    model_digest: Mapped[str] = mapped_column(DigestText, primary_key=True)
    node: Mapped[str] = mapped_column(Address, primary_key=True)
    report_digest: Mapped[str] = mapped_column(DigestText)
    report: Mapped[str] = mapped_column(Text)


class ValidationRecord(Record):
    """The `Validation` that a model's reports add up to, as JSON. It has addresses in place of names."""

    __tablename__ = "validations"
    is_state = False

    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    model_digest: Mapped[str] = mapped_column(DigestText, primary_key=True)
    report_digests: Mapped[dict[str, Any]]
    """The combined reports, by node."""
    summary: Mapped[dict[str, Any]]
    result: Mapped[str] = mapped_column(Text)
