"""Database tables for validations."""

from typing import Any

from sqlalchemy import Text
from sqlalchemy.orm import Mapped, mapped_column

from collegium.common.database.base import AddressColumn, DataclassTable, DigestText


class ValidationReport(DataclassTable):
    """A network's latest `NetworkValidation` of a model, as JSON."""

    __tablename__ = "validation_reports"

    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    model_digest: Mapped[str] = mapped_column(DigestText, primary_key=True)
    node: Mapped[str] = mapped_column(AddressColumn, primary_key=True)
    report_digest: Mapped[str] = mapped_column(DigestText)
    report: Mapped[str] = mapped_column(Text)


class ValidationRecord(DataclassTable):
    """The `Validation` that a model's reports add up to, as JSON. It has addresses in place of names."""

    __tablename__ = "validations"
    is_state = False

    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    model_digest: Mapped[str] = mapped_column(DigestText, primary_key=True)
    report_digests: Mapped[dict[str, Any]]
    """The combined reports, by node."""
    summary: Mapped[dict[str, Any]]
    result: Mapped[str] = mapped_column(Text)
