"""Evaluations of adapters on test sets."""

from http import HTTPStatus
from typing import Annotated, Self

from fastapi import APIRouter
from pydantic import Field, model_validator

from contracts.api.base import Integer, ListPage, Name, Whole
from contracts.api.models import EvaluationAnswer
from contracts.digests import Digest
from orchestrator.common.pages import Page
from orchestrator.models.evaluations import EvaluationService
from orchestrator.models.queries import EvaluationRepository
from orchestrator.models.tables import EvaluationRecord
from orchestrator.web.access import Caller, TokenFirst
from orchestrator.web.bodies import Body, Float
from orchestrator.web.paging import Listing, PagingOfRequest
from orchestrator.web.paths import RoundOrBaseInPath, TaskInPath
from orchestrator.web.services import ServicesOfApp

router = APIRouter(prefix="/v1/tasks", tags=["models"], route_class=TokenFirst)


class EvaluationRequest(Body):
    """How an adapter did on a test set; the interval is the 95 % one of the accuracy."""

    name: Name
    digest: Digest
    records: Annotated[Integer, Field(ge=1, lt=1 << 63)]
    correct: Whole
    accuracy: Annotated[Float, Field(ge=0, le=1)]
    interval_low: Annotated[Float, Field(ge=0, le=1)]
    interval_high: Annotated[Float, Field(ge=0, le=1)]
    loss_nats: Float

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        if self.correct > self.records:
            raise ValueError("more correct answers than records")
        if not self.interval_low <= self.accuracy <= self.interval_high:
            raise ValueError("the interval does not hold the accuracy")
        return self


@router.post("/{task}/rounds/{round_number}/evaluations", status_code=HTTPStatus.CREATED)
def record_evaluation(
    task: TaskInPath,
    round_number: RoundOrBaseInPath,
    request: EvaluationRequest,
    services: ServicesOfApp,
    _: Caller,
) -> EvaluationAnswer:
    """Keep an evaluation, in place of an earlier one of the same name."""
    record = services[EvaluationService].record(EvaluationRecord(task, round_number, **dict(request)))
    return EvaluationAnswer.model_validate(record)


@router.get("/{task}/evaluations")
def list_task_evaluations(
    task: TaskInPath, services: ServicesOfApp, _: Caller, paging: PagingOfRequest
) -> ListPage[EvaluationAnswer]:
    """A task's evaluations, by round and name."""
    listing = Listing(f"evaluations of {task}", (int, str))
    with services.records.read() as unit:
        found = unit[EvaluationRepository].of_task(task, paging.after(listing), paging.limit + 1)
    page = Page.of(found, paging.limit, lambda record: (record.round, record.name))
    return listing.answer(page.shown_as(EvaluationAnswer.model_validate))
