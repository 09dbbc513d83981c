"""Adds a spec's probe records, and an aggregate's metric on them."""

import sqlalchemy as sa
from alembic import op

from collegium.common.database.base import DigestText

revision = "0116"
down_revision = "0115"


def upgrade() -> None:
    """Add the two columns. No earlier task has probe records."""
    op.add_column("spec_metadata", sa.Column("probes_digest", DigestText))
    op.add_column("round_aggregates", sa.Column("probe_metric", sa.JSON(none_as_null=True)))
