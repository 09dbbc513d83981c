"""Adds the record of the notices that the hub has sent."""

from alembic import op
from sqlalchemy import BigInteger, Column, String

revision = "0113"
down_revision = "0112"


def upgrade() -> None:
    """Add the table."""
    op.create_table(
        "sent_notices",
        Column("digest", String(66), primary_key=True),
        Column("day", BigInteger, nullable=False),
    )
