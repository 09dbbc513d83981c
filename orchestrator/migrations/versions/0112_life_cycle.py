"""Adds the networks' reports about tasks, and the waits that replace the alert about approvals."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Boolean, Column, String

revision = "0112"
down_revision = "0111"


def upgrade() -> None:
    """Add the two tables, and delete the alert."""
    op.create_table(
        "task_reports",
        Column("spec_digest", String(66), primary_key=True),
        Column("task", BigInteger, primary_key=True, autoincrement=False),
        Column("node", String(42), primary_key=True),
        Column("decided_unix_s", BigInteger, nullable=False),
        Column("report", JSON, nullable=False),
    )
    op.create_table(
        "task_waits",
        Column("task", BigInteger, primary_key=True, autoincrement=False),
        Column("party", String(10), primary_key=True),
        Column("node", String(42), primary_key=True),
        Column("cause", String(40), primary_key=True),
        Column("since_unix_s", BigInteger, nullable=False),
        Column("is_announced", Boolean, nullable=False),
    )
    op.execute("DELETE FROM alerts WHERE subject = 'approvals'")
