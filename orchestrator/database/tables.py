"""The list of all the hub's tables, and those for the worker's lease and warnings, such as low gas."""

from functools import cache
from importlib import import_module
from pathlib import Path

from sqlalchemy import MetaData, String, Text, select
from sqlalchemy.orm import Mapped, Session, mapped_column

from collegium.common.database.base import Base, DataclassTable

ONLY_ROW = 1
"""The primary key of the lease."""
SUBJECTS = ("certificates", "coordinator", "disk", "gas", "nodes", "notifications", "tokens")
ROUNDS_PAUSED = "rounds are paused"
"""Starts a warning that makes the hub not ready."""


class Lease(DataclassTable):
    """The single row that holds the lease's owner, fencing token and expiry."""

    __tablename__ = "worker_lease"

    # A factory, because ``merge`` does not see a plain default.
    id: Mapped[int] = mapped_column(
        primary_key=True, autoincrement=False, default_factory=lambda: ONLY_ROW, kw_only=True
    )
    holder: Mapped[str] = mapped_column(String(100))
    fence: Mapped[int]
    expires_unix_s: Mapped[int]


class WarningRecord(DataclassTable):
    """The current warning on one subject. It is public through `/readyz`, so it must not contain paths."""

    __tablename__ = "alerts"

    subject: Mapped[str] = mapped_column(Text, primary_key=True)
    message: Mapped[str] = mapped_column(Text)


def load_warnings(unit: Session) -> dict[str, str]:
    """Return the hub's current maintenance warnings, as messages keyed by subject, such as `disk`."""
    return {
        each.subject: each.message
        for each in unit.scalars(select(WarningRecord).order_by(WarningRecord.subject))
    }


@cache
def all_tables() -> MetaData:
    """Import every `tables.py` of the hub and return the combined metadata."""
    package = Path(__file__).parents[1]
    import_module("collegium.common.access.audit_log")
    import_module("collegium.common.notifications.tables")
    for file in (*package.glob("*/tables.py"), *package.glob("*/*/tables.py")):
        import_module(".".join(file.relative_to(package.parent).with_suffix("").parts))
    return Base.metadata
