"""Database tables for invites and enrolments."""

from typing import Any

from sqlalchemy import BigInteger, ForeignKey, String, Text
from sqlalchemy.orm import Mapped, mapped_column

from collegium.common.access.credentials import DerivedRecord
from collegium.common.database.base import AddressColumn, DataclassTable, DigestText, RowNumber
from contracts.api.enrolment import EnrolmentStatus


class EnrolmentRecord(DataclassTable):
    """A signed enrolment statement and its status."""

    __tablename__ = "enrolments"

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True, init=False)
    node: Mapped[str] = mapped_column(AddressColumn, index=True)
    group: Mapped[int] = mapped_column("group_number")
    statement: Mapped[dict[str, Any]]
    signature: Mapped[str] = mapped_column(Text)
    status: Mapped[EnrolmentStatus] = mapped_column(String(10), default="pending", kw_only=True)
    received_unix_s: Mapped[int]
    changed_unix_s: Mapped[int]
    reason: Mapped[str | None] = mapped_column(String(500), default=None)


class InviteRecord(DerivedRecord):
    """An invite. The hub stores only `digest`, the SHA-256 of its secret."""

    __tablename__ = "enrolment_invites"

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True, init=False)
    digest: Mapped[str] = mapped_column(DigestText, unique=True)
    network: Mapped[str] = mapped_column(String(100))
    group: Mapped[int] = mapped_column("group_number")
    created_unix_s: Mapped[int]
    expires_unix_s: Mapped[int]
    enrolment: Mapped[int | None] = mapped_column(
        BigInteger, ForeignKey("enrolments.id"), unique=True, default=None
    )
    """The enrolment that used the invite, if any."""
