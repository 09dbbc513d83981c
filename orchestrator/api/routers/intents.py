"""Intents: what the hub means to put on chain, and what became of it."""

from typing import Annotated

from fastapi import APIRouter, Path, Query

from contracts.api.base import ListPage
from contracts.api.ledger import IntentAnswer, IntentStatus
from orchestrator.api.access import Caller, ServicesOfApp, TokenFirst
from orchestrator.api.paging import Listing, PagingOfRequest
from orchestrator.api.routers.paths import TaskInQuery

router = APIRouter(prefix="/v1/intents", tags=["ledger"], route_class=TokenFirst)

StatusInQuery = Annotated[IntentStatus | None, Query(description="only intents in this status")]


@router.get("", operation_id="list_intents")
def list_intents(
    services: ServicesOfApp,
    _: Caller,
    paging: PagingOfRequest,
    status: StatusInQuery = None,
    task: TaskInQuery = None,
) -> ListPage[IntentAnswer]:
    """The hub's transactions, newest first; in one status or of one task, if wanted."""
    listing = Listing(f"intents of {task or 'all'}, {status or 'all'}", (int,))
    page = services.listings.intents(paging.after(listing), paging.limit, status=status, task=task)
    return listing.answer(page)


@router.get("/{intent}", operation_id="get_intent")
def get_intent(
    intent: Annotated[int, Path(ge=1, lt=1 << 63, description="the intent's number")],
    services: ServicesOfApp,
    _: Caller,
) -> IntentAnswer:
    """One intent."""
    return services.queries.intent(intent)
