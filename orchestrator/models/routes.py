"""REST endpoints for models: their validations, evaluations on test sets, model cards and comparisons."""

from http import HTTPStatus
from typing import Annotated, Self

from fastapi import APIRouter, Path, Query
from fastapi.responses import PlainTextResponse
from pydantic import Field, model_validator

from collegium.common.web.keyset import Page
from collegium.common.web.pagination import PagingDep
from contracts.api.base import ListPage, Name, NonNegativeInt, StrictInteger
from contracts.api.comparison import ComparisonResponse
from contracts.api.models import EvaluationResponse, ModelCardResponse, ModelResponse, ResultsResponse
from contracts.digests import Digest
from contracts.validation.results import Validation
from contracts.validation.statistics import NetworkValidation
from orchestrator.artifacts.service import ArtifactService
from orchestrator.governance.members.policies import require_operator
from orchestrator.models.cards import render_markdown
from orchestrator.models.queries import EvaluationRepository
from orchestrator.models.service import (
    EvaluationService,
    build_model_card,
    compare_models,
    list_newest_models,
)
from orchestrator.models.tables import EvaluationRecord
from orchestrator.models.validation import ValidationService, require_validation
from orchestrator.web.authorization import AuthenticatedRoute, Caller, LargeBodyRoute
from orchestrator.web.bodies import Body, FewErrors, Float, NoNullBytes
from orchestrator.web.paths import NodeInPath, RoundOrBaseInPath, TaskInPath
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1", tags=["models"], route_class=AuthenticatedRoute)
report_router = APIRouter(prefix="/v1", tags=["models"], route_class=LargeBodyRoute)

MAX_STRATA = 1000
"""The same limit as in a task spec."""

_Records = Annotated[StrictInteger, Field(ge=1, lt=1 << 63)]
_MARKDOWN = "text/markdown"

ModelInPath = Annotated[Digest, Path(alias="digest", description="the adapter's digest")]
Task = Annotated[int | None, Query(ge=1, lt=1 << 53, description="only models of this task")]
ModelInQuery = Annotated[Digest | None, Query(description="a model's digest; by default, the task's latest")]
Compared = Annotated[Digest, Query(description="an adapter's digest; an initial adapter is the base model")]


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


@report_router.put("/nodes/{node}/validations/{task}", status_code=HTTPStatus.NO_CONTENT)
def report_validation(
    node: NodeInPath,
    task: TaskInPath,
    report: Annotated[NetworkValidation, FewErrors],
    services: ServicesDep,
    caller: Caller,
) -> None:
    """Report a model's results in the operator's network, replacing its earlier report about that model.

    The network need not have approved the task.
    """
    require_operator(caller, node)
    services[ValidationService].record(task, node, report)


@router.get("/tasks/{task}/validation", responses={409: {}})
def get_validation(task: TaskInPath, services: ServicesDep, model: ModelInQuery = None) -> Validation:
    """Get a model's metrics on the networks' test patients, and its recalibration."""
    with services.database.read() as unit:
        return require_validation(unit, task, model)


@router.post("/tasks/{task}/rounds/{round_number}/evaluations", status_code=HTTPStatus.CREATED)
def record_evaluation(
    task: TaskInPath, round_number: RoundOrBaseInPath, request: EvaluationRequest, services: ServicesDep
) -> ResultsResponse:
    """Store evaluation results for a round's model, replacing earlier ones with the same name."""
    record = services[EvaluationService].record(
        EvaluationRecord(task, round_number, **request.model_dump(mode="json"))
    )
    return ResultsResponse.model_validate(record)


@router.get("/tasks/{task}/evaluations")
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


@router.get("/models")
def list_models(services: ServicesDep, paging: PagingDep, task: Task = None) -> ListPage[ModelResponse]:
    """List the models of final rounds, newest first. Download a model as an artifact, by its digest.

    Voided and forged models, and those built on them, are left out.
    """
    with services.database.read() as unit:
        return paging.respond(list_newest_models(unit, task, paging.after(int, int), paging.limit))


@router.get("/models/compare")
def get_model_comparison(a: Compared, b: Compared, services: ServicesDep) -> ComparisonResponse:
    """Compare model b's metrics with model a's, overall and per data subset, with confidence intervals."""
    with services.database.read() as unit:
        return compare_models(unit, a, b)


@router.get("/models/{digest}", responses={409: {}, 422: {}})
def get_model(digest: ModelInPath, services: ServicesDep, task: Task = None) -> ModelCardResponse:
    """Get a model's card: base model, lineage, each network's contribution, and evaluation results."""
    with services.database.read() as unit:
        return build_model_card(unit, services[ArtifactService].store, digest, task)


@router.get(
    "/models/{digest}/card",
    response_class=PlainTextResponse,
    responses={
        200: {"content": {_MARKDOWN: {"schema": {"type": "string"}, "example": "# Model 0x9f86…"}}},
        409: {},
    },
)
def get_model_card(digest: ModelInPath, services: ServicesDep, task: Task = None) -> PlainTextResponse:
    """Get a model's card as a Markdown document."""
    return PlainTextResponse(render_markdown(get_model(digest, services, task)), media_type=_MARKDOWN)
