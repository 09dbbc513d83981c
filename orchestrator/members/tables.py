"""The tables of what networks declare of themselves."""

import json
from typing import Any, Literal

from sqlalchemy import String, Text
from sqlalchemy.orm import Mapped, mapped_column

from orchestrator.database.base import Address, DigestText, Record

SiteState = Literal["ready", "paused", "unavailable"]


class Site(Record):
    """A hospital of a network, as the network names it."""

    __tablename__ = "sites"

    node: Mapped[str] = mapped_column(Address, primary_key=True)
    name: Mapped[str] = mapped_column(String(100), primary_key=True)
    state: Mapped[SiteState] = mapped_column(String(20))


class PolicyVersion(Record):
    """A network's policy as it was at a time; ``digest`` is the SHA-256 of its canonical JSON."""

    __tablename__ = "policies"

    node: Mapped[str] = mapped_column(Address, primary_key=True)
    version: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    digest: Mapped[str] = mapped_column(DigestText)
    canonical: Mapped[str] = mapped_column(Text)
    declared_unix_s: Mapped[int]

    @property
    def document(self) -> Any:
        """The policy itself."""
        return json.loads(self.canonical)
