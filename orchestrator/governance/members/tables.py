"""The tables of what networks declare of themselves."""

import json
from typing import Any

from sqlalchemy import String, Text
from sqlalchemy.orm import Mapped, mapped_column

from contracts.api.status import SiteProblem
from contracts.api.withdrawals import Remedy
from orchestrator.database.base import Address, DigestText, Record, RowNumber


class Contact(Record):
    """When a network last declared its status. That alone is no change; whoever changes more says so."""

    __tablename__ = "contacts"
    is_state = False

    node: Mapped[str] = mapped_column(Address, primary_key=True)
    last_contact_unix_s: Mapped[int]
    certificate_expires_unix_s: Mapped[int | None]


class Site(Record):
    """A hospital of a network, as the network names it; ``summary`` is an ``EgressSummary`` as JSON."""

    __tablename__ = "sites"

    node: Mapped[str] = mapped_column(Address, primary_key=True)
    name: Mapped[str] = mapped_column(String(100), primary_key=True)
    problem: Mapped[SiteProblem | None] = mapped_column(String(20))
    since_unix_s: Mapped[int]
    certificate_expires_unix_s: Mapped[int | None] = mapped_column(default=None)
    summary: Mapped[str | None] = mapped_column(Text, deferred=True, default=None)
    summary_unix_s: Mapped[int | None] = mapped_column(default=None)


class Withdrawal(Record):
    """A withdrawal of consent, and what was done about it."""

    __tablename__ = "withdrawals"

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True, init=False)
    node: Mapped[str] = mapped_column(Address, index=True)
    task: Mapped[int]
    first_round: Mapped[int]
    records: Mapped[int]
    reported_unix_s: Mapped[int]
    remedy: Mapped[Remedy | None] = mapped_column(String(20), default=None)
    next_task: Mapped[int | None] = mapped_column(default=None)
    reason: Mapped[str | None] = mapped_column(Text, default=None)
    remedied_unix_s: Mapped[int | None] = mapped_column(default=None)


class PolicyVersion(Record):
    """A network's policy as it was at a time; ``digest`` is the SHA-256 of its canonical JSON."""

    __tablename__ = "policies"

    node: Mapped[str] = mapped_column(Address, primary_key=True)
    version: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    digest: Mapped[str] = mapped_column(DigestText)
    canonical: Mapped[str] = mapped_column(Text)
    reported_unix_s: Mapped[int]

    @property
    def document(self) -> Any:
        """The policy itself."""
        return json.loads(self.canonical)
