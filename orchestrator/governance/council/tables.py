"""Database table for governance actions."""

from typing import Any

from sqlalchemy import String
from sqlalchemy.orm import Mapped, mapped_column

from collegium.common.database.base import Base, DigestText, RowNumber
from contracts.protocol.governance_actions import GovernanceActionFile


class ActionRecord(Base):
    """A governance action. `document` holds the action and its signatures; other columns serve lookups."""

    __tablename__ = "governance_actions"

    id: Mapped[int] = mapped_column(RowNumber, primary_key=True)
    digest: Mapped[str] = mapped_column(DigestText, unique=True)
    topic: Mapped[str] = mapped_column(String(200))
    document: Mapped[dict[str, Any]] = mapped_column("file")
    signatures: Mapped[int]
    expiry_unix_s: Mapped[int]
    created_unix_s: Mapped[int]

    @property
    def file(self) -> GovernanceActionFile:
        """The action and its signatures. Each was a council member's when it was added."""
        return GovernanceActionFile.model_validate(self.document)
