"""Adds the versions of nodes and sites, and the network that owns a webhook."""

from alembic import op
from sqlalchemy import Column, String

revision = "0107"
down_revision = "0106"


def upgrade() -> None:
    """Add the columns. Existing webhooks belong to no network."""
    for table in ("contacts", "sites"):
        op.add_column(table, Column("version", String(50)))
    for column in ("node", "signer"):
        op.add_column("webhooks", Column(column, String(42)))
