"""The database table of RPC health check results."""

from sqlalchemy import String, select
from sqlalchemy.orm import Mapped, Session, mapped_column

from collegium.common.database.base import DataclassTable


class EndpointHealth(DataclassTable):
    """The result of an endpoint's latest health check.

    Attributes:
        fault: A description of the problem, or None if the endpoint is healthy.
        is_disputed: It contradicts another endpoint on a final block, and the hub cannot tell which is right.
    """

    __tablename__ = "rpc_endpoint_health"

    position: Mapped[int] = mapped_column(primary_key=True, autoincrement=False, default=0, kw_only=True)
    name: Mapped[str] = mapped_column(String(40))
    head: Mapped[int | None]
    checked_unix_s: Mapped[int]
    fault: Mapped[str | None] = mapped_column(String(300))
    is_disputed: Mapped[bool] = mapped_column(default=False)


def load_endpoint_health(unit: Session) -> tuple[EndpointHealth, ...]:
    """Return the latest health check of each of the chain's RPC endpoints, in configuration order."""
    return tuple(unit.scalars(select(EndpointHealth).order_by(EndpointHealth.position)))
