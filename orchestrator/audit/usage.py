"""How much one caller may change and store in a day of UTC.

An operator's tokens count together, for its node, and nobody else but an admin can make any. So nobody gets
more by making more tokens, and nobody uses up what is another's.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from sqlalchemy import delete, update
from sqlalchemy.orm import Session

from contracts.terms import DAY_S
from orchestrator.audit.tables import UsageRow
from orchestrator.common.errors import TooManyRequests

MOST_CHANGES: Mapping[str, int] = {
    "operator": 5_000,
    "auditor": 1_000,
    "admin": 100_000,
    "conductor": 1_000_000,
}
"""By role; each change is a row of the audit log, and most are rows elsewhere."""


class DailyLimit(TooManyRequests):
    """The caller has changed or stored as much as it may in a day."""

    code = "daily_limit"


@dataclass(frozen=True)
class Usage:
    """What a caller did in a day."""

    changes: int = 0
    stored_bytes: int = 0


def check_usage(usage: Usage, role: str, now_unix_s: int, *, most_bytes: int | None = None) -> None:
    """Refuse what goes beyond a day's bound. Raises DailyLimit."""
    most = MOST_CHANGES.get(role)
    if most is not None and usage.changes > most:
        raise DailyLimit(f"you may change {most:,} things in a day", DAY_S - now_unix_s % DAY_S)
    if most_bytes is not None and usage.stored_bytes > most_bytes:
        raise DailyLimit(f"you may store {most_bytes:,} bytes in a day", DAY_S - now_unix_s % DAY_S)


def add_usage(unit: Session, account: str, day: int, more: Usage) -> Usage:
    """Count more; what it is then."""
    statement = (
        update(UsageRow)
        .where(UsageRow.account == account, UsageRow.day == day)
        .values(
            changes=UsageRow.changes + more.changes,
            stored_bytes=UsageRow.stored_bytes + more.stored_bytes,
        )
        .returning(UsageRow.changes, UsageRow.stored_bytes)
        .execution_options(synchronize_session=False)
    )
    counted = unit.execute(statement).one_or_none()
    if counted is not None:
        return Usage(*counted)
    unit.execute(delete(UsageRow).where(UsageRow.account == account))
    unit.add(UsageRow(account=account, day=day, changes=more.changes, stored_bytes=more.stored_bytes))
    unit.flush()
    return more


def usage_of(unit: Session, account: str, day: int) -> Usage:
    """What a caller did in a day so far."""
    row = unit.get(UsageRow, account)
    return Usage() if row is None or row.day != day else Usage(row.changes, row.stored_bytes)
