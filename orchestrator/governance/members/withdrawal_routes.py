"""Withdrawals of consent, and the privacy that a task has spent. An operator has its own network's."""

from http import HTTPStatus
from typing import Annotated, Self

from fastapi import APIRouter, Path
from pydantic import Field, model_validator
from sqlalchemy import select

from contracts.api.base import ListPage, NonNegativeInt, StrictInteger
from contracts.api.nodes import PrivacySpentResponse
from contracts.api.withdrawals import Remedy, WithdrawalResponse
from orchestrator.common.pages import Page
from orchestrator.governance.members.status import load_privacy_spent
from orchestrator.governance.members.tables import Withdrawal
from orchestrator.governance.members.withdrawals import WithdrawalService, load_withdrawal, with_lineage
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.bodies import Body, WithoutNull
from orchestrator.web.paging import Listing, PagingOfRequest
from orchestrator.web.paths import NodeInPath, TaskInPath
from orchestrator.web.services import ServicesOfApp

router = APIRouter(prefix="/v1", tags=["withdrawals"], route_class=AuthenticatedRoute)

_WITHDRAWALS = Listing("withdrawals", (int,))
_InPath = Annotated[int, Path(ge=1, lt=1 << 63, description="the withdrawal's number")]
_Positive = Annotated[NonNegativeInt, Field(ge=1)]


class WithdrawalRequest(Body):
    """So many records were withdrawn that the network trained on from this round on. It names no person."""

    task: _Positive
    first_round: Annotated[StrictInteger, Field(ge=1, lt=1 << 32)]
    records: _Positive


class RemedyRequest(Body):
    """``continued`` and ``retrained`` need the ``next_task``; ``kept`` has none, and needs a ``reason``."""

    remedy: Remedy
    next_task: _Positive | None = None
    reason: Annotated[str, Field(min_length=1, max_length=1000), WithoutNull] | None = None

    @model_validator(mode="after")
    def _says_what_it_needs(self) -> Self:
        if self.remedy == "kept" and (self.next_task is not None or not (self.reason or "").strip()):
            raise ValueError("kept needs a reason, and has no next_task")
        if self.remedy != "kept" and self.next_task is None:
            raise ValueError(f"{self.remedy} needs the next_task")
        return self


@router.post("/nodes/{node}/withdrawals", status_code=HTTPStatus.CREATED)
def report_withdrawal(
    node: NodeInPath, request: WithdrawalRequest, services: ServicesOfApp, caller: Caller
) -> WithdrawalResponse:
    """Declare that records of the operator's own network were withdrawn; the models that follow from them."""
    return services[WithdrawalService].report(caller, node, **request.model_dump())


@router.get("/withdrawals")
def list_withdrawals(
    services: ServicesOfApp, caller: Caller, paging: PagingOfRequest
) -> ListPage[WithdrawalResponse]:
    """Withdrawals, oldest first; an operator sees those of its own network."""
    query = select(Withdrawal).filter_by(**({} if caller.node is None else {"node": caller.node}))
    with services.database.read() as unit:
        rows = unit.page(query, Withdrawal.id, paging.after(_WITHDRAWALS), paging.limit)
        return _WITHDRAWALS.response(Page(tuple(with_lineage(unit, rows.items)), rows.next_key))


@router.get("/withdrawals/{withdrawal}")
def get_withdrawal(withdrawal: _InPath, services: ServicesOfApp, caller: Caller) -> WithdrawalResponse:
    """One withdrawal, with the models that follow from it now."""
    with services.database.read() as unit:
        return load_withdrawal(unit, withdrawal, caller.node)


@router.put("/withdrawals/{withdrawal}/remedy")
def record_remedy(
    withdrawal: _InPath, request: RemedyRequest, services: ServicesOfApp, _: Caller
) -> WithdrawalResponse:
    """Record what was done about a withdrawal."""
    return services[WithdrawalService].record_remedy(withdrawal, **request.model_dump())


@router.get("/tasks/{task}/privacy")
def list_privacy_spent(
    task: TaskInPath, services: ServicesOfApp, _: Caller
) -> ListPage[PrivacySpentResponse]:
    """What each network's hospitals declare of their updates for a task; all on one page."""
    with services.database.read() as unit:
        return ListPage(items=tuple(load_privacy_spent(unit, task)), next_cursor=None)
