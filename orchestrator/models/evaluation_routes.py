"""REST endpoints for evaluations of adapters on test sets."""

from http import HTTPStatus
from typing import Annotated, Self

from fastapi import APIRouter
from pydantic import Field, model_validator

from collegium.web.keyset import Page
from collegium.web.pagination import PagingDep
from contracts.api.base import ListPage, Name, NonNegativeInt, StrictInteger
from contracts.api.models import EvaluationResponse, ResultsResponse
from contracts.digests import Digest
from orchestrator.models.evaluations import EvaluationService
from orchestrator.models.queries import EvaluationRepository
from orchestrator.models.tables import EvaluationRecord
from orchestrator.web.authorization import AuthenticatedRoute
from orchestrator.web.bodies import Body, Float, NoNullBytes
from orchestrator.web.paths import RoundOrBaseInPath, TaskInPath
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1/tasks", tags=["models"], route_class=AuthenticatedRoute)

MAX_STRATA = 1000
"""The same limit as in a task spec."""

_Records = Annotated[StrictInteger, Field(ge=1, lt=1 << 63)]


class StratumRequest(Body):
    """An adapter's result on one stratum of the test set."""

    name: Annotated[str, Field(min_length=1, max_length=200), NoNullBytes]
    records: _Records
    correct: NonNegativeInt


class MetricRequest(Body):
    """A metric such as `rmse` or `auroc`, optionally with its 95% confidence interval."""

    name: Annotated[str, Field(min_length=1, max_length=50), NoNullBytes]
    value: Float
    low: Float | None = None
    high: Float | None = None


class EvaluationRequest(Body):
    """Result of the adapter `digest` on the test set `name`. The hub computes accuracy and intervals.

    Omit `correct` if there are no labels. The counts in `strata` must add up to the totals. `test_set_digest`
    is the SHA-256 of the test file, and identifies a test set more reliably than its name.
    """

    name: Name
    digest: Digest
    test_set_digest: Digest | None = None
    records: _Records
    correct: NonNegativeInt | None = None
    loss_nats: Annotated[Float, Field(ge=0)]
    strata: Annotated[tuple[StratumRequest, ...], Field(max_length=MAX_STRATA)] = ()
    metrics: Annotated[tuple[MetricRequest, ...], Field(max_length=20)] = ()

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        strata = self.strata
        if (self.correct or 0) > self.records or any(each.correct > each.records for each in strata):
            raise ValueError("correct must not exceed records")
        if len({each.name for each in strata}) < len(strata):
            raise ValueError("each stratum may appear only once")
        sums = sum(each.records for each in strata), sum(each.correct for each in strata)
        if strata and sums != (self.records, self.correct):
            raise ValueError("records and correct of the strata must add up to the totals")
        return self


@router.post("/{task}/rounds/{round_number}/evaluations", status_code=HTTPStatus.CREATED)
def record_evaluation(
    task: TaskInPath, round_number: RoundOrBaseInPath, request: EvaluationRequest, services: ServicesDep
) -> ResultsResponse:
    """Store evaluation results for a round's model, replacing earlier ones with the same name."""
    record = services[EvaluationService].record(
        EvaluationRecord(task, round_number, **request.model_dump(mode="json"))
    )
    return ResultsResponse.model_validate(record)


@router.get("/{task}/evaluations")
def list_task_evaluations(
    task: TaskInPath, services: ServicesDep, paging: PagingDep
) -> ListPage[EvaluationResponse]:
    """List the evaluations of a task's models, by round and name.

    Results for subsets of the records, such as a specialty, are in the model card.
    """
    with services.database.read() as unit:
        found = unit[EvaluationRepository].list_for_task(task, paging.after(int, str), paging.limit + 1)
    page = Page.from_rows(found, paging.limit, lambda record: (record.round, record.name))
    return paging.respond(page.map(EvaluationResponse.model_validate))
