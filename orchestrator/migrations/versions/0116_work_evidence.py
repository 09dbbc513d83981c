"""Adds the table for the evidence of new work. The worker fills it, also for earlier tasks."""

import sqlalchemy as sa
from alembic import op

revision = "0116"
down_revision = "0115"


def upgrade() -> None:
    """Create the table."""
    op.create_table(
        "work_evidence",
        sa.Column("task", sa.BigInteger, primary_key=True, autoincrement=False),
        sa.Column("agreements", sa.JSON, nullable=False),
        sa.Column("summary", sa.JSON, nullable=False),
    )
