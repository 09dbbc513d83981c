"""Adds the table for the alerts that pause private tasks."""

import sqlalchemy as sa
from alembic import op

revision = "0118"
down_revision = "0117"


def upgrade() -> None:
    """Create the table."""
    op.create_table(
        "quality_alerts",
        sa.Column("task", sa.BigInteger, primary_key=True, autoincrement=False),
        sa.Column("round", sa.BigInteger, primary_key=True, autoincrement=False),
        sa.Column("alert", sa.JSON, nullable=False),
        sa.Column("is_dismissed", sa.Boolean, nullable=False),
    )
