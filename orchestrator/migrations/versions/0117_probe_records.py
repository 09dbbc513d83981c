"""Adds a spec's probe records, an aggregate's metric on them, and the admin's start of a task."""

import sqlalchemy as sa
from alembic import op

from collegium.common.database.base import DigestText

revision = "0117"
down_revision = "0116"


def upgrade() -> None:
    """Add the columns and the table, which stay empty for earlier tasks."""
    op.add_column("spec_metadata", sa.Column("probes_digest", DigestText))
    op.create_table("task_starts", sa.Column("task", sa.BigInteger, primary_key=True, autoincrement=False))
    op.add_column("round_aggregates", sa.Column("probe_metric", sa.JSON(none_as_null=True)))
