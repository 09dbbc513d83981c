"""REST endpoint for the networks' progress in a round."""

from fastapi import APIRouter

from collegium.web.pagination import Listing, PagingDep
from contracts.api.base import ListPage
from contracts.api.rounds import ProgressResponse
from orchestrator.chain.projection.lookups import require_round
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.reports.progress.estimates import EARLIER_ROUNDS, load_progress
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.paths import RoundInPath, TaskInPath
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/tasks/{task}/rounds", tags=["rounds"], route_class=AuthenticatedRoute)


@router.get("/{round_number}/progress")
def list_progress(
    task: TaskInPath, round_number: RoundInPath, services: ServicesDep, _: Caller, paging: PagingDep
) -> ListPage[ProgressResponse]:
    """List the progress and estimated time left of each network that is currently working on a round."""
    listing = Listing(f"progress of {task}/{round_number}", (str,))
    with services.database.read() as unit:
        require_round(unit, task, round_number)
        after = max(0, round_number - 1 - EARLIER_ROUNDS)
        rounds = unit[ProjectionRepository].rounds_after(task, after, round_number - after)
        found = load_progress(unit, rounds, services.clock.now_unix_s())
    return paging.paginate(listing, found, lambda each: (each.node.lower(),))
