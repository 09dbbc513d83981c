"""Database table for the worker's lease."""

from sqlalchemy import String
from sqlalchemy.orm import Mapped, mapped_column

from orchestrator.database.base import Record

ONLY_ROW = 1


class Lease(Record):
    """The single row that holds the lease's owner, fencing token and expiry."""

    __tablename__ = "worker_lease"

    # A factory, because ``merge`` does not see a plain default.
    id: Mapped[int] = mapped_column(
        primary_key=True, autoincrement=False, default_factory=lambda: ONLY_ROW, kw_only=True
    )
    holder: Mapped[str] = mapped_column(String(100))
    fence: Mapped[int]
    expires_unix_s: Mapped[int]
