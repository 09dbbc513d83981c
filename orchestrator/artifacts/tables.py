"""The table of grants."""

from sqlalchemy import JSON
from sqlalchemy.orm import Mapped, mapped_column

from orchestrator.database.base import Address, Record


class Grant(Record):
    """What a node may store in the newest round of a task that drew it, and what it has begun to."""

    __tablename__ = "grants"
    is_state = False

    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    node: Mapped[str] = mapped_column(Address, primary_key=True)
    round: Mapped[int]
    token: Mapped[int] = mapped_column(index=True)
    max_bytes: Mapped[int]
    """Of one file; 0 for a node that does not propose."""
    files: Mapped[list[str]] = mapped_column(JSON)
    """As ``logged_digest`` gives them: a sealed adapter's digest is secret."""
