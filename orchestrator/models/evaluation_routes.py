"""Evaluations of adapters on test sets."""

from http import HTTPStatus
from typing import Annotated, Self

from fastapi import APIRouter
from pydantic import Field, model_validator

from contracts.api.base import ListPage, Name, NonNegativeInt, StrictInteger
from contracts.api.models import EvaluationResponse, ResultsResponse
from contracts.digests import Digest
from orchestrator.common.pages import Page
from orchestrator.models.evaluations import EvaluationService
from orchestrator.models.queries import EvaluationRepository
from orchestrator.models.tables import EvaluationRecord
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.bodies import Body, Float, WithoutNull
from orchestrator.web.paging import Listing, PagingOfRequest
from orchestrator.web.paths import RoundOrBaseInPath, TaskInPath
from orchestrator.web.services import ServicesOfApp

router = APIRouter(prefix="/v1/tasks", tags=["models"], route_class=AuthenticatedRoute)

MAX_STRATA = 1000
"""As many as a task's spec may have."""

_Records = Annotated[StrictInteger, Field(ge=1, lt=1 << 63)]


class StratumRequest(Body):
    """How an adapter did on the records of one stratum."""

    name: Annotated[str, Field(min_length=1, max_length=200), WithoutNull]
    records: _Records
    correct: NonNegativeInt


class EvaluationRequest(Body):
    """How the adapter ``digest`` did on the test set ``name``. The hub computes accuracy and intervals.

    Without ``correct`` there is only a loss. ``strata`` add up to the whole. ``test_set_digest``, the SHA-256
    of the test set's file, tells test sets apart better than their names do.
    """

    name: Name
    digest: Digest
    test_set_digest: Digest | None = None
    records: _Records
    correct: NonNegativeInt | None = None
    loss_nats: Annotated[Float, Field(ge=0)]
    strata: Annotated[tuple[StratumRequest, ...], Field(max_length=MAX_STRATA)] = ()

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        strata = self.strata
        if (self.correct or 0) > self.records or any(each.correct > each.records for each in strata):
            raise ValueError("more correct answers than records")
        if len({each.name for each in strata}) < len(strata):
            raise ValueError("each stratum appears once")
        sums = sum(each.records for each in strata), sum(each.correct for each in strata)
        if strata and sums != (self.records, self.correct):
            raise ValueError("the strata's records and correct answers do not add up to those of the whole")
        return self


@router.post("/{task}/rounds/{round_number}/evaluations", status_code=HTTPStatus.CREATED)
def record_evaluation(
    task: TaskInPath,
    round_number: RoundOrBaseInPath,
    request: EvaluationRequest,
    services: ServicesOfApp,
    _: Caller,
) -> ResultsResponse:
    """Keep an evaluation, in place of an earlier one of the same name."""
    record = services[EvaluationService].record(
        EvaluationRecord(task, round_number, **request.model_dump(mode="json"))
    )
    return ResultsResponse.model_validate(record)


@router.get("/{task}/evaluations")
def list_task_evaluations(
    task: TaskInPath, services: ServicesOfApp, _: Caller, paging: PagingOfRequest
) -> ListPage[EvaluationResponse]:
    """A task's evaluations, by round and name; their strata are in a model's card."""
    listing = Listing(f"evaluations of {task}", (int, str))
    with services.database.read() as unit:
        found = unit[EvaluationRepository].list_for_task(task, paging.after(listing), paging.limit + 1)
    page = Page.of(found, paging.limit, lambda record: (record.round, record.name))
    return listing.answer(page.shown_as(EvaluationResponse.model_validate))
