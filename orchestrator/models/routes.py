"""Models: the adapters that final rounds ended with, their lineage, and a card for each."""

from typing import Annotated

from fastapi import APIRouter, Path
from fastapi.responses import PlainTextResponse

from contracts.api.base import ListPage
from contracts.api.models import ModelAnswer, ModelCardAnswer
from contracts.digests import Digest
from orchestrator.models.cards import as_markdown
from orchestrator.models.service import ModelService
from orchestrator.web.access import Caller, TokenFirst
from orchestrator.web.paging import Listing, PagingOfRequest
from orchestrator.web.services import ServicesOfApp

_MARKDOWN = "text/markdown"
_MODELS = Listing("models", (int, int))
router = APIRouter(prefix="/v1/models", tags=["models"], route_class=TokenFirst)

ModelInPath = Annotated[Digest, Path(alias="digest", description="the adapter's digest")]


@router.get("")
def list_models(services: ServicesOfApp, _: Caller, paging: PagingOfRequest) -> ListPage[ModelAnswer]:
    """The models of all final rounds, by task and round; their bytes are artifacts."""
    return _MODELS.answer(services[ModelService].models(paging.after(_MODELS), paging.limit))


@router.get("/{digest}", responses={422: {}})
def get_model(digest: ModelInPath, services: ServicesOfApp, _: Caller) -> ModelCardAnswer:
    """One model, with all that is known of it: base model, lineage, contributions, reports, evaluations."""
    return services[ModelService].card(digest)


@router.get(
    "/{digest}/card",
    response_class=PlainTextResponse,
    responses={200: {"content": {_MARKDOWN: {"schema": {"type": "string"}, "example": "# Model 0x9f86…"}}}},
)
def get_model_card(digest: ModelInPath, services: ServicesOfApp, _: Caller) -> PlainTextResponse:
    """The same as a document for people (Markdown)."""
    return PlainTextResponse(as_markdown(services[ModelService].card(digest)), media_type=_MARKDOWN)
