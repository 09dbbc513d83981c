"""Database table for the aggregates that the round coordinators computed."""

from sqlalchemy.orm import Mapped, mapped_column

from orchestrator.chain.projection.tables import DocumentKey
from orchestrator.database.base import DigestText, Record


class AggregateRecord(Record):
    """A round's aggregate. `digest` is zero if the accepted proposals have no valid one."""

    __tablename__ = "round_aggregates"

    key: Mapped[str] = mapped_column(DocumentKey, primary_key=True)
    """The round's key in the projection."""
    inputs_digest: Mapped[str] = mapped_column(DigestText)
    digest: Mapped[str] = mapped_column(DigestText)
    is_announced: Mapped[bool] = mapped_column(default=False)
    """Whether an event has reported that the chain's model differs."""
