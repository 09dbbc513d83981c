"""REST endpoint for the overview."""

from fastapi import APIRouter

from contracts.api.overview import OverviewResponse
from orchestrator.reports.overview.alerts import build_overview
from orchestrator.reports.overview.consortium import Consortium
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/overview", tags=["health"], route_class=AuthenticatedRoute)


@router.get("")
def get_overview(services: ServicesDep, caller: Caller) -> OverviewResponse:
    """Get the caller's pending decisions and the hub's problems, as on the dashboard's first page."""
    with services.database.read() as unit:
        return build_overview(Consortium(unit, services.clock), caller)
