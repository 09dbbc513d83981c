"""Schemas for the liveness and readiness probes."""

from contracts.api.base import ResponseModel


class HealthResponse(ResponseModel):
    """Result of the liveness probe."""

    status: str


class ReadyResponse(ResponseModel):
    """Result of the readiness probe. `not_ready` is empty if the hub is ready; `warnings` do not block it."""

    not_ready: tuple[str, ...]
    warnings: tuple[str, ...]
