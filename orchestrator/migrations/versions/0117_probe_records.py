"""Adds a spec's probe records, an aggregate's metric, a task's start, and the count of unnamed sites."""

import sqlalchemy as sa
from alembic import op

from collegium.common.database.base import DigestText

revision = "0117"
down_revision = "0116"


def upgrade() -> None:
    """Add the columns and the table, which stay empty for earlier tasks."""
    op.add_column("spec_metadata", sa.Column("probes_digest", DigestText))
    op.create_table("task_starts", sa.Column("task", sa.BigInteger, primary_key=True, autoincrement=False))
    op.add_column("round_aggregates", sa.Column("voter_metric", sa.JSON(none_as_null=True)))
    op.add_column("contacts", sa.Column("unnamed_sites", sa.BigInteger, nullable=False, server_default="0"))
