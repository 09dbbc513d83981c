"""The tables of a node's or a hospital's API."""

from sqlalchemy import MetaData, Text
from sqlalchemy.orm import Mapped, mapped_column

from collegium.common.access.audit_log import AuditLogRow, RefusalCount
from collegium.common.access.credentials import TOKEN_KIND, ApiToken, CredentialTree
from collegium.common.database.base import Base, DataclassTable, DigestText, RowNumber
from collegium.common.database.unit_of_work import UnitOfWork
from collegium.common.notifications.tables import SentNotice
from contracts.audit.log import AuditEntry
from contracts.digests import sha256_digest

_TABLES = MetaData()
"""Kept apart from the hub's tables, because one process may load both."""
PROVIDER_LABEL = "oidc"
"""Among a token's `issuers`, the identity provider."""


class TokenRow(ApiToken):
    """An API token with its scope."""

    metadata = _TABLES

    scope: Mapped[str]

    @property
    def is_session(self) -> bool:
        """Whether single sign-on has created it."""
        return PROVIDER_LABEL in self.issuers


class DetailRow(DataclassTable):
    """The text that an audit row's `body_digest` stands for."""

    metadata = _TABLES
    __tablename__ = "audit_details"

    digest: Mapped[str] = mapped_column(DigestText, primary_key=True)
    text: Mapped[str] = mapped_column(Text)

    @classmethod
    def attach(cls, unit: UnitOfWork, entry: AuditEntry, detail: str | None) -> AuditEntry:
        """Store a detail, if there is one, and return the entry with its digest."""
        if detail is None:
            return entry
        row = unit.merge(cls(sha256_digest(detail.encode()), detail))
        return entry.model_copy(update={"body_digest": row.digest})


class JobRow(DataclassTable):
    """A `Job`, as JSON."""

    metadata = _TABLES
    __tablename__ = "jobs"

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True)
    job: Mapped[str] = mapped_column(Text)


LINEAGE = CredentialTree({TokenRow: TOKEN_KIND}, lambda: _TABLES)


def create_tables(unit: UnitOfWork) -> None:
    """Create the missing tables. Needs a write transaction."""
    shared = [Base.metadata.tables[each.__tablename__] for each in (AuditLogRow, RefusalCount, SentNotice)]
    _TABLES.create_all(unit.connection(), [*_TABLES.tables.values(), *shared])
