"""Adds the networks' statistics for task templates, and the metrics of evaluations."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Column, String

revision = "0108"
down_revision = "0107"


def upgrade() -> None:
    """Add the table and the column."""
    op.create_table(
        "template_statistics",
        Column("spec_digest", String(66), primary_key=True),
        Column("node", String(42), primary_key=True),
        Column("reported_unix_s", BigInteger, nullable=False),
        Column("statistics", JSON, nullable=False),
    )
    op.add_column("evaluations", Column("metrics", JSON, nullable=False, server_default="[]"))
