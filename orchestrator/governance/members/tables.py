"""Database tables for site status, policies and consent withdrawals."""

import json
from typing import Any

from sqlalchemy import JSON, String, Text
from sqlalchemy.orm import Mapped, mapped_column

from collegium.common.database.base import AddressColumn, DataclassTable, DigestText, RowNumber
from contracts.api.status import SiteProblem
from contracts.api.withdrawals import Remedy


class Contact(DataclassTable):
    """A network's last status report, without its sites. Updating it alone is not an audited change."""

    __tablename__ = "contacts"
    is_state = False

    node: Mapped[str] = mapped_column(AddressColumn, primary_key=True)
    last_contact_unix_s: Mapped[int]
    certificate_expires_unix_s: Mapped[int | None]
    jobs: Mapped[list[dict[str, Any]]] = mapped_column(JSON, default_factory=list)
    """A `JobProgress` for each running job."""
    version: Mapped[str | None] = mapped_column(String(50), default=None)
    unnamed_sites: Mapped[int] = mapped_column(default=0, server_default="0")


class ReportedSite(DataclassTable):
    """A hospital, as its network reported it. `summary` is an `EgressSummary` as JSON."""

    __tablename__ = "sites"

    node: Mapped[str] = mapped_column(AddressColumn, primary_key=True)
    name: Mapped[str] = mapped_column(String(100), primary_key=True)
    problem: Mapped[SiteProblem | None] = mapped_column(String(20))
    since_unix_s: Mapped[int]
    certificate_expires_unix_s: Mapped[int | None] = mapped_column(default=None)
    summary: Mapped[str | None] = mapped_column(Text, deferred=True, default=None)
    summary_unix_s: Mapped[int | None] = mapped_column(default=None)
    version: Mapped[str | None] = mapped_column(String(50), default=None)


class Withdrawal(DataclassTable):
    """A withdrawal of consent and its remedy."""

    __tablename__ = "withdrawals"

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True, init=False)
    node: Mapped[str] = mapped_column(AddressColumn, index=True)
    task: Mapped[int]
    first_round: Mapped[int]
    records: Mapped[int]
    reported_unix_s: Mapped[int]
    remedy: Mapped[Remedy | None] = mapped_column(String(20), default=None)
    next_task: Mapped[int | None] = mapped_column(default=None)
    reason: Mapped[str | None] = mapped_column(Text, default=None)
    remedied_unix_s: Mapped[int | None] = mapped_column(default=None)


class PolicyVersion(DataclassTable):
    """One version of a network's policy. `digest` is the SHA-256 of its canonical JSON."""

    __tablename__ = "policies"

    node: Mapped[str] = mapped_column(AddressColumn, primary_key=True)
    version: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    digest: Mapped[str] = mapped_column(DigestText)
    canonical: Mapped[str] = mapped_column(Text)
    reported_unix_s: Mapped[int]

    @property
    def document(self) -> Any:
        """The content of this policy version, parsed from its stored JSON."""
        return json.loads(self.canonical)
