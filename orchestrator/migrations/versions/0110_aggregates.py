"""Adds the coordinators' aggregates, and drops the early stopping rule, which is now on chain."""

from alembic import op
from sqlalchemy import Boolean, Column, String

revision = "0110"
down_revision = "0109"


def upgrade() -> None:
    """Add the table, and drop the column."""
    op.drop_column("spec_metadata", "early_stopping")
    op.create_table(
        "round_aggregates",
        Column("key", String(100).with_variant(String(100, collation="C"), "postgresql"), primary_key=True),
        Column("inputs_digest", String(66), nullable=False),
        Column("digest", String(66), nullable=False),
        Column("is_announced", Boolean, nullable=False),
    )
