"""The tables of a node's or a hospital's API, and the migration from those without a hash chain."""

import json
from functools import partial

from sqlalchemy import MetaData, Text, inspect, text
from sqlalchemy.orm import Mapped, mapped_column

from collegium.common.access.audit_log import AuditLog, AuditLogRow, RefusalCount
from collegium.common.access.credentials import TOKEN_KIND, ApiToken, Lineage
from collegium.common.database.base import Base, DigestText, Record, RowNumber
from collegium.common.database.unit_of_work import UnitOfWork
from collegium.common.notifications.tables import SentNotice
from collegium.common.web.audit_context import AuditAction, AuditContext
from contracts.audit.log import AuditEntry, AuditOutcome
from contracts.digests import sha256_digest

_TABLES = MetaData()
"""Kept apart from the hub's tables, because one process may load both."""


class TokenRow(ApiToken):
    """An API token with its scope."""

    metadata = _TABLES

    scope: Mapped[str]


class DetailRow(Record):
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


class JobRow(Record):
    """A `Job`, as JSON."""

    metadata = _TABLES
    __tablename__ = "jobs"

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True)
    job: Mapped[str] = mapped_column(Text)


LINEAGE = Lineage({TokenRow: TOKEN_KIND}, lambda: _TABLES)


def create_tables(unit: UnitOfWork) -> None:
    """Create the missing tables, and move the contents of older ones there. Needs a write transaction."""
    shared = [Base.metadata.tables[each.__tablename__] for each in (AuditLogRow, RefusalCount, SentNotice)]
    _TABLES.create_all(unit.connection(), [*_TABLES.tables.values(), *shared])
    if inspect(unit.connection()).has_table("tokens"):
        _migrate_tokens(unit)
        _migrate_audit_log(unit)
        for table in ("tokens", "issuers", "audit"):
            unit.execute(text(f"DROP TABLE IF EXISTS {table}"))


def _migrate_tokens(unit: UnitOfWork) -> None:
    """Apply today's rules to old tokens. For the oldest, only the audit log knows the issuer."""
    created = text("SELECT actor, detail FROM audit WHERE action LIKE 'POST /v1/tokens%' AND detail NOT NULL")
    issuers = {json.loads(detail)["id"]: int(actor.split()[1]) for actor, detail in unit.execute(created)}
    rows: dict[int | None, TokenRow] = {}
    revoked = []
    for old in unit.execute(text("SELECT * FROM tokens ORDER BY id")).all():
        row = rows[old.id] = TokenRow(old.hash.hex(), old.name, old.scope, expires_unix_s=old.expires_unix_s)
        row.id = old.id
        if issuer := rows.get(issuers.get(old.id)):
            row.issuers = LINEAGE.collect_issuers(unit, [issuer], now_unix_s=0)  # even if it has expired
            if row.scope != "read":
                row.expires_unix_s = min(row.expires_unix_s, issuer.expires_unix_s)
        if old.is_revoked or issuer in revoked:
            revoked.append(row)
        unit.add(row)
    # Added first, so that their ids stay taken.
    unit.flush()
    for row in revoked:
        unit.delete(row)


def _migrate_audit_log(unit: UnitOfWork) -> None:
    for old in unit.execute(text("SELECT * FROM audit ORDER BY id")).all():
        context = AuditContext(partial(AuditAction, old.action, "none"), old.actor, reason=old.outcome)
        outcome: AuditOutcome = (
            "done" if old.outcome == "ok" else "started" if old.outcome == "started" else "refused"
        )
        unit[AuditLog].append(DetailRow.attach(unit, context.entry(outcome, old.time_unix_s), old.detail))
