"""The table of the council's orders."""

from typing import Any

from sqlalchemy import String
from sqlalchemy.orm import Mapped, mapped_column

from orchestrator.database.base import Base, DigestText, RowNumber


class GovernanceActionRow(Base):
    """An order of the council; all but ``file`` and the time of its coming are there to find it by."""

    __tablename__ = "governance_actions"

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True)
    digest: Mapped[str] = mapped_column(DigestText, unique=True)
    topic: Mapped[str] = mapped_column(String(200))
    file: Mapped[dict[str, Any]]
    signatures: Mapped[int]
    expiry_unix_s: Mapped[int]
    created_unix_s: Mapped[int]
