"""REST endpoints for models, model cards and comparisons."""

from typing import Annotated

from fastapi import APIRouter, Path, Query
from fastapi.responses import PlainTextResponse

from collegium.web.pagination import PagingDep
from contracts.api.base import ListPage
from contracts.api.comparison import ComparisonResponse
from contracts.api.models import ModelCardResponse, ModelResponse
from contracts.digests import Digest
from orchestrator.artifacts.service import ArtifactService
from orchestrator.models.cards import render_markdown
from orchestrator.models.service import build_model_card, compare_models, list_newest_models
from orchestrator.web.authorization import AuthenticatedRoute
from orchestrator.web.services import ServicesDep

_MARKDOWN = "text/markdown"
router = APIRouter(prefix="/v1/models", tags=["models"], route_class=AuthenticatedRoute)

ModelInPath = Annotated[Digest, Path(alias="digest", description="the adapter's digest")]
Task = Annotated[int | None, Query(ge=1, lt=1 << 53, description="only models of this task")]
Compared = Annotated[Digest, Query(description="an adapter's digest; an initial adapter is the base model")]


@router.get("")
def list_models(services: ServicesDep, paging: PagingDep, task: Task = None) -> ListPage[ModelResponse]:
    """List the models of final rounds, newest first. Download a model as an artifact, by its digest.

    Voided and forged models, and those built on them, are left out.
    """
    with services.database.read() as unit:
        return paging.respond(list_newest_models(unit, task, paging.after(int, int), paging.limit))


@router.get("/compare")
def get_model_comparison(a: Compared, b: Compared, services: ServicesDep) -> ComparisonResponse:
    """Compare model b's metrics with model a's, overall and per data subset, with confidence intervals."""
    with services.database.read() as unit:
        return compare_models(unit, a, b)


@router.get("/{digest}", responses={409: {}, 422: {}})
def get_model(digest: ModelInPath, services: ServicesDep, task: Task = None) -> ModelCardResponse:
    """Get a model's card: base model, lineage, each network's contribution, and evaluation results."""
    with services.database.read() as unit:
        return build_model_card(unit, services[ArtifactService].store, digest, task)


@router.get(
    "/{digest}/card",
    response_class=PlainTextResponse,
    responses={
        200: {"content": {_MARKDOWN: {"schema": {"type": "string"}, "example": "# Model 0x9f86…"}}},
        409: {},
    },
)
def get_model_card(digest: ModelInPath, services: ServicesDep, task: Task = None) -> PlainTextResponse:
    """Get a model's card as a Markdown document."""
    return PlainTextResponse(render_markdown(get_model(digest, services, task)), media_type=_MARKDOWN)
