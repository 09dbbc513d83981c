"""API routes for reading intents: the hub's contract calls and their status."""

from typing import Annotated

from fastapi import APIRouter, Path, Query

from collegium.common.web.errors import NotFoundError
from collegium.common.web.keyset import NEWEST
from collegium.common.web.pagination import PagingDep
from contracts.api.base import ListPage
from contracts.api.ledger import IntentResponse, IntentStatus
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.outbox.rules import build_intent_response
from orchestrator.web.authorization import AuthenticatedRoute
from orchestrator.web.paths import TaskInQuery
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/intents", tags=["ledger"], route_class=AuthenticatedRoute)

_StatusFilter = Annotated[IntentStatus | None, Query(description="Return only intents with this status.")]


@router.get("")
def list_intents(
    services: ServicesDep, paging: PagingDep, status: _StatusFilter = None, task: TaskInQuery = None
) -> ListPage[IntentResponse]:
    """List the hub's contract calls, newest first, optionally filtered by status or task."""
    before = paging.number(NEWEST)
    with services.database.read() as unit:
        page = unit[OutboxRepository].newest_before(before, paging.limit, status=status, task=task)
    return paging.respond(page.map(build_intent_response))


@router.get("/{intent}")
def get_intent(
    intent: Annotated[int, Path(ge=1, lt=1 << 63, description="The intent's ID.")], services: ServicesDep
) -> IntentResponse:
    """Get one contract call of the hub, with its status and transaction."""
    with services.database.read() as unit:
        found = unit[OutboxRepository].by_id(intent)
    if found is None:
        raise NotFoundError(f"there is no intent {intent}")
    return build_intent_response(found)
