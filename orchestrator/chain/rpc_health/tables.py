"""The table of what was found out about the RPC endpoints."""

from sqlalchemy import String, select
from sqlalchemy.orm import Mapped, Session, mapped_column

from orchestrator.database.base import Record


class EndpointHealth(Record):
    """An endpoint when it was last looked at; ``fault`` is a sentence, None when nothing is wrong.

    ``is_disputed``: it contradicts another on a final block, and nobody here can say which of them is right.
    """

    __tablename__ = "rpc_endpoint_health"

    position: Mapped[int] = mapped_column(primary_key=True, autoincrement=False, default=0, kw_only=True)
    name: Mapped[str] = mapped_column(String(40))
    head: Mapped[int | None]
    checked_unix_s: Mapped[int]
    fault: Mapped[str | None] = mapped_column(String(300))
    is_disputed: Mapped[bool] = mapped_column(default=False)


def load_endpoint_health(unit: Session) -> tuple[EndpointHealth, ...]:
    """Every endpoint that was looked at, in their order."""
    return tuple(unit.scalars(select(EndpointHealth).order_by(EndpointHealth.position)))
