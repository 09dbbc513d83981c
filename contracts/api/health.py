"""Whether the hub is alive, and whether it can work."""

from contracts.api.base import ResponseModel


class HealthResponse(ResponseModel):
    """The process is alive."""

    status: str


class ReadyResponse(ResponseModel):
    """What stands in the way of work; empty when nothing does. Work goes on in spite of ``warnings``."""

    not_ready: tuple[str, ...]
    warnings: tuple[str, ...]
