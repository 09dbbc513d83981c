"""Liveness and readiness probes."""

from http import HTTPStatus
from typing import Any

from fastapi import APIRouter, Response

import collegium
from collegium.common.system.checks import is_disk_full
from collegium.common.system.clock_skew import CLOCK_SKEW_WARNING_S
from collegium.common.web.errors import DatabaseUnavailableError
from contracts.api.health import VERSION_HEADER, HealthResponse, ReadyResponse
from contracts.versions import NODE_MESSAGES
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.rpc_health.assessment import split_by_severity
from orchestrator.chain.rpc_health.tables import load_endpoint_health
from orchestrator.database.tables import ONLY_ROW, ROUNDS_PAUSED, Lease, load_warnings
from orchestrator.options import AppOptions
from orchestrator.web.authorization import OpenRoute
from orchestrator.web.services import ServicesDep

router = APIRouter(tags=["health"])
open_router = APIRouter(tags=["health"], route_class=OpenRoute)


@router.get("/healthz", operation_id="health")
async def health(response: Response) -> HealthResponse:
    """Liveness probe. Always returns 200, with the hub's version in the header `Collegium-Version`."""
    response.headers[VERSION_HEADER] = NODE_MESSAGES.label(collegium.__version__)
    return HealthResponse(status="ok")


_NOT_READY: dict[int | str, dict[str, Any]] = {
    503: {"model": ReadyResponse, "description": "What is not ready."}
}


@open_router.get("/readyz", operation_id="readiness", responses=_NOT_READY)
def readiness(services: ServicesDep, response: Response) -> ReadyResponse:
    """Returns 200 if rounds can go on, otherwise 503 with the reasons. Route traffic by `/healthz`."""
    try:
        with services.database.read() as unit:
            not_ready, warnings = split_by_severity(load_endpoint_health(unit))
            if unit[ProjectionRepository].last_block() is None:
                not_ready = ("the worker has not read the chain yet; see `collegium hub status`",)
            for message in load_warnings(unit).values():
                if message.startswith(ROUNDS_PAUSED):
                    not_ready += (message,)
                else:
                    warnings += (message,)
            # A worker that cannot write to the database cannot renew its lease either.
            lease = unit.get(Lease, ONLY_ROW)
            if lease and lease.expires_unix_s + CLOCK_SKEW_WARNING_S < services.clock.now_unix_s():
                not_ready += ("no worker is active, so rounds cannot go on; see `collegium hub status`",)
    except DatabaseUnavailableError:
        not_ready = ("the database is unavailable or is not migrated; run `collegium hub doctor`",)
        warnings = ()
    if is_disk_full(services[AppOptions].data_folders):
        not_ready += ("the hub's disk is full; free up space",)
    if not_ready:
        response.status_code = HTTPStatus.SERVICE_UNAVAILABLE
    return ReadyResponse(not_ready=not_ready, warnings=warnings)
