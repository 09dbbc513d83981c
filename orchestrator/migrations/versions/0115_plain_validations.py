"""Computes all validations again, because those of 0.2.0 may describe a recalibrated model."""

import sqlalchemy as sa
from alembic import op

from orchestrator.models.validation import combine_reports

revision = "0115"
down_revision = "0114"

_KEY = ("task", "model_digest")
_REPORTS = sa.table("validation_reports", *map(sa.column, (*_KEY, "node", "report")))
_RESULTS = sa.table("validations", *map(sa.column, (*_KEY, "result")), sa.column("summary", sa.JSON))


def upgrade() -> None:
    """Replace each result by that of its stored reports."""
    connection = op.get_bind()
    for key in connection.execute(sa.select(*_RESULTS.c[_KEY])).mappings().all():
        rows = connection.execute(sa.select(_REPORTS).filter_by(**key).order_by(_REPORTS.c.node))
        # The specs are in the artifact store, which a migration cannot read.
        summary, result = combine_reports({each.node: each.report for each in rows}, None)
        connection.execute(sa.update(_RESULTS).filter_by(**key).values(summary=summary, result=result))
