"""Database table for grants."""

from sqlalchemy import JSON
from sqlalchemy.orm import Mapped, mapped_column

from collegium.common.database.base import AddressColumn, DataclassTable


class UploadGrant(DataclassTable):
    """A node's upload allowance in the latest round of a task that it was drawn for."""

    __tablename__ = "grants"
    is_state = False

    task: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    node: Mapped[str] = mapped_column(AddressColumn, primary_key=True)
    round: Mapped[int]
    token: Mapped[int] = mapped_column(index=True)
    max_bytes: Mapped[int]
    """Maximum size of one file; 0 if the node is not a proposer."""
    files: Mapped[list[str]] = mapped_column(JSON)
    """Uploads begun so far, as `mask_digest` values, because a sealed adapter's digest is secret."""
