"""Schemas for the liveness and readiness probes."""

from contracts.api.base import ResponseModel

VERSION_HEADER = "Collegium-Version"
"""The header of the liveness probe's response that holds the hub's version."""


class HealthResponse(ResponseModel):
    """Result of the liveness probe."""

    status: str


class ReadyResponse(ResponseModel):
    """Result of the readiness probe. `not_ready` is empty if the hub is ready; `warnings` do not block it."""

    not_ready: tuple[str, ...]
    warnings: tuple[str, ...]
