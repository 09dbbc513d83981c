"""Drops the tables of the features that 0.3.0 removes, and renames the problem of a paused site."""

from alembic import op

revision = "0114"
down_revision = "0113"


def upgrade() -> None:
    """Update the paused sites, and drop the tables."""
    op.execute("UPDATE sites SET problem = 'paused' WHERE problem = 'stopped'")
    op.drop_table("round_traffic")
    op.drop_table("evaluations")
    op.drop_table("webhook_deliveries")
    op.drop_table("webhooks")
