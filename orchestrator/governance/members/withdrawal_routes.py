"""REST endpoints for consent withdrawals and spent privacy budget."""

from http import HTTPStatus
from typing import Annotated, Self

from fastapi import APIRouter, Path
from pydantic import Field, model_validator
from sqlalchemy import select

from collegium.common.web.keyset import Page
from collegium.common.web.pagination import PagingDep
from contracts.api.base import ListPage, NonNegativeInt, StrictInteger
from contracts.api.nodes import PrivacySpentResponse
from contracts.api.withdrawals import Remedy, WithdrawalResponse
from orchestrator.governance.members.status import load_privacy_spent
from orchestrator.governance.members.tables import Withdrawal
from orchestrator.governance.members.withdrawals import (
    WithdrawalService,
    build_withdrawal_responses,
    load_withdrawal,
)
from orchestrator.web.authorization import AuthenticatedRoute, CurrentPrincipal
from orchestrator.web.bodies import Body, NoNullBytes
from orchestrator.web.paths import NodeInPath, TaskInPath
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1", tags=["withdrawals"], route_class=AuthenticatedRoute)

_InPath = Annotated[int, Path(ge=1, lt=1 << 63, description="the withdrawal's number")]
_Positive = Annotated[NonNegativeInt, Field(ge=1)]


class WithdrawalRequest(Body):
    """The number of withdrawn records, and the first round that used them. It identifies no patient."""

    task: _Positive
    first_round: Annotated[StrictInteger, Field(ge=1, lt=1 << 32)]
    records: _Positive


class RemedyRequest(Body):
    """A remedy. `continued` and `retrained` require `next_task`; `kept` requires `reason` instead."""

    remedy: Remedy
    next_task: _Positive | None = None
    reason: Annotated[str, Field(min_length=1, max_length=1000), NoNullBytes] | None = None

    @model_validator(mode="after")
    def _check_required_fields(self) -> Self:
        if self.remedy == "kept" and (self.next_task is not None or not (self.reason or "").strip()):
            raise ValueError("kept needs a reason, and has no next_task")
        if self.remedy != "kept" and self.next_task is None:
            raise ValueError(f"{self.remedy} needs the next_task")
        return self


@router.post("/nodes/{node}/withdrawals", status_code=HTTPStatus.CREATED)
def report_withdrawal(
    node: NodeInPath, request: WithdrawalRequest, services: ServicesDep, caller: CurrentPrincipal
) -> WithdrawalResponse:
    """Report that patients of the operator's network withdrew consent. The response lists affected models."""
    return services[WithdrawalService].report(caller, node, **request.model_dump())


@router.get("/withdrawals")
def list_withdrawals(
    services: ServicesDep, caller: CurrentPrincipal, paging: PagingDep
) -> ListPage[WithdrawalResponse]:
    """List reports that patients withdrew consent, oldest first. Operators see only their own network's."""
    query = select(Withdrawal).filter_by(**({} if caller.node is None else {"node": caller.node}))
    with services.database.read() as unit:
        rows = unit.page(query, Withdrawal.id, paging.after(int), paging.limit)
        return paging.respond(Page(tuple(build_withdrawal_responses(unit, rows.items)), rows.next_key))


@router.get("/withdrawals/{withdrawal}")
def get_withdrawal(
    withdrawal: _InPath, services: ServicesDep, caller: CurrentPrincipal
) -> WithdrawalResponse:
    """Get a report that patients withdrew consent, with the models that it currently affects."""
    with services.database.read() as unit:
        return load_withdrawal(unit, withdrawal, caller.node)


@router.put("/withdrawals/{withdrawal}/remedy")
def record_remedy(withdrawal: _InPath, request: RemedyRequest, services: ServicesDep) -> WithdrawalResponse:
    """Record what was done about the models affected by a withdrawal of patient consent."""
    return services[WithdrawalService].record_remedy(withdrawal, **request.model_dump())


@router.get("/tasks/{task}/privacy")
def list_privacy_spent(task: TaskInPath, services: ServicesDep) -> ListPage[PrivacySpentResponse]:
    """List the privacy budget that each network's hospitals report for a task. Not paginated."""
    with services.database.read() as unit:
        return ListPage(items=tuple(load_privacy_spent(unit, task)), next_cursor=None)
