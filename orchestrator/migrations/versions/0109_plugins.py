"""Adds the plugin that a task spec names."""

from alembic import op
from sqlalchemy import Column, String

revision = "0109"
down_revision = "0108"


def upgrade() -> None:
    """Add the column."""
    op.add_column("spec_metadata", Column("plugin_digest", String(66)))
