"""Adds the networks' validation reports, and their combined results."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Column, String, Text

revision = "0111"
down_revision = "0110"


def upgrade() -> None:
    """Add the two tables."""
    op.create_table(
        "validation_reports",
        Column("task", BigInteger, primary_key=True, autoincrement=False),
        Column("model_digest", String(66), primary_key=True),
        Column("node", String(42), primary_key=True),
        Column("report_digest", String(66), nullable=False),
        Column("report", Text, nullable=False),
    )
    op.create_table(
        "validations",
        Column("task", BigInteger, primary_key=True, autoincrement=False),
        Column("model_digest", String(66), primary_key=True),
        Column("report_digests", JSON, nullable=False),
        Column("summary", JSON, nullable=False),
        Column("result", Text, nullable=False),
    )
