"""REST endpoints for models: their validations and model cards."""

from http import HTTPStatus
from typing import Annotated

from fastapi import APIRouter, Path, Query
from fastapi.responses import PlainTextResponse

from collegium.common.web.pagination import PagingDep
from contracts.api.base import ListPage
from contracts.api.models import ModelCardResponse, ModelResponse
from contracts.digests import Digest
from contracts.validation.results import Validation
from contracts.validation.statistics import NetworkValidation
from orchestrator.artifacts.service import ArtifactService
from orchestrator.governance.members.policies import require_operator
from orchestrator.models.cards import render_markdown
from orchestrator.models.service import (
    build_model_card,
    list_newest_models,
)
from orchestrator.models.validation import ValidationService, require_validation
from orchestrator.web.authorization import AuthenticatedRoute, CurrentPrincipal, LargeBodyRoute
from orchestrator.web.bodies import FewErrors
from orchestrator.web.paths import NodeInPath, TaskInPath
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1", tags=["models"], route_class=AuthenticatedRoute)
report_router = APIRouter(prefix="/v1", tags=["models"], route_class=LargeBodyRoute)

_MARKDOWN = "text/markdown"

ModelInPath = Annotated[Digest, Path(alias="digest", description="the adapter's digest")]
_TaskFilter = Annotated[int | None, Query(ge=1, lt=1 << 53, description="only models of this task")]
ModelInQuery = Annotated[Digest | None, Query(description="a model's digest; by default, the task's latest")]


@report_router.put("/nodes/{node}/validations/{task}", status_code=HTTPStatus.NO_CONTENT)
def report_validation(
    node: NodeInPath,
    task: TaskInPath,
    report: Annotated[NetworkValidation, FewErrors],
    services: ServicesDep,
    caller: CurrentPrincipal,
) -> None:
    """Report a model's results in the operator's network, replacing its earlier report about that model.

    The network need not have approved the task.
    """
    require_operator(caller, node)
    services[ValidationService].record(task, node, report)


@router.get("/tasks/{task}/validation", responses={409: {}})
def get_validation(task: TaskInPath, services: ServicesDep, model: ModelInQuery = None) -> Validation:
    """Get a model's metrics on the networks' test patients."""
    with services.database.read() as unit:
        return require_validation(unit, task, model)


@router.get("/models")
def list_models(
    services: ServicesDep, paging: PagingDep, task: _TaskFilter = None
) -> ListPage[ModelResponse]:
    """List the models of final rounds, newest first. Download a model as an artifact, by its digest.

    Voided and forged models, and those built on them, are left out.
    """
    with services.database.read() as unit:
        return paging.respond(list_newest_models(unit, task, paging.after(int, int), paging.limit))


@router.get("/models/{digest}", responses={409: {}, 422: {}})
def get_model(digest: ModelInPath, services: ServicesDep, task: _TaskFilter = None) -> ModelCardResponse:
    """Get a model's card: base model, lineage, each network's contribution, and its validation."""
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
def get_model_card(digest: ModelInPath, services: ServicesDep, task: _TaskFilter = None) -> PlainTextResponse:
    """Get a model's card as a Markdown document."""
    return PlainTextResponse(render_markdown(get_model(digest, services, task)), media_type=_MARKDOWN)
