"""Database table for governance actions."""

from typing import Any

from sqlalchemy import String
from sqlalchemy.orm import Mapped, mapped_column

from orchestrator.database.base import Base, DigestText, RowNumber


class GovernanceActionRow(Base):
    """A governance action. `file` holds the action and its signatures; other columns serve lookups."""

    __tablename__ = "governance_actions"

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True)
    digest: Mapped[str] = mapped_column(DigestText, unique=True)
    topic: Mapped[str] = mapped_column(String(200))
    file: Mapped[dict[str, Any]]
    signatures: Mapped[int]
    expiry_unix_s: Mapped[int]
    created_unix_s: Mapped[int]
