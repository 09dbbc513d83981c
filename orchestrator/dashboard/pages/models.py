"""Models: which is best, better where and worse where; one's card, and its files."""

from typing import Annotated, Literal

from fastapi import APIRouter, Query
from fastapi.responses import Response

from contracts.digests import Digest
from orchestrator.artifacts.service import ArtifactService
from orchestrator.dashboard.context import PageContextDep
from orchestrator.dashboard.html_route import HtmlRoute
from orchestrator.dashboard.pages.tasks import load_accuracy_endpoints
from orchestrator.governance.members.status import load_privacy_spent
from orchestrator.governance.members.withdrawals import list_related_withdrawals
from orchestrator.models.routes import ModelInPath
from orchestrator.models.service import build_model_card, compare_models, list_newest_models, load_models
from orchestrator.reports.compliance.routes import stream_download

router = APIRouter(route_class=HtmlRoute, include_in_schema=False)

_ROWS = 25
_Number = Annotated[int, Query(ge=0, lt=1 << 32)]


@router.get("/models", name="list_models")
def show_models(
    visit: PageContextDep, task: _Number = 0, after_task: _Number = 0, after_round: _Number = 0
) -> Response:
    """Newest first; of one task, or of all."""
    with visit.reading() as whole:
        page = list_newest_models(
            whole.unit, task or None, (after_task, after_round) if after_task else None, _ROWS
        )
        tasks = [whole.tasks[number] for number in dict.fromkeys(each.task for each in page.items)][:3]
        return visit.page(
            "models/list", whole=whole, page=page, accuracies=load_accuracy_endpoints(whole, tasks)
        )


@router.get("/models/compare", name="get_model_comparison")
def compare(visit: PageContextDep, model: Annotated[list[Digest], Query(max_length=_ROWS)] = []) -> Response:  # noqa: B006
    """Two models, the older one first; or one, after its task's initial adapter."""
    with visit.reading() as whole:
        chosen = set(model)
        pair = load_models(whole.unit, chosen) if len(chosen) in (1, 2) else []
        if len(pair) == 1:
            initial_adapter = whole.task(pair[0].task).terms.initial_adapter_digest
            pair.insert(0, pair[0].model_copy(update={"round": 0, "digest": initial_adapter}))
        comparison = compare_models(whole.unit, pair[0].digest, pair[1].digest) if pair else None
        return visit.page("models/compare", whole=whole, pair=pair, comparison=comparison)


@router.get("/models/{digest}", name="get_model")
def show_model(digest: ModelInPath, visit: PageContextDep) -> Response:
    """A model's card, to be read or printed."""
    with visit.reading() as whole:
        card = build_model_card(whole.unit, visit.services[ArtifactService].store, digest)
        return visit.page(
            "models/card",
            whole=whole,
            card=card,
            task=whole.task(card.model.task),
            privacy=load_privacy_spent(whole.unit, card.model.task),
            withdrawals=list_related_withdrawals(whole.unit, digest=digest),
        )


@router.get("/files/{digest}/{name}", name="get_artifact")
def download_file(
    digest: Digest, name: Literal["adapter.safetensors", "task.json"], visit: PageContextDep
) -> Response:
    """An artifact that the chain has made public, under the name that `collegium local` expects."""
    artifacts = visit.services[ArtifactService]
    size_bytes = artifacts.size_bytes(digest, visit.session)
    file = stream_download(
        visit.request, visit.session, artifacts.store.chunks(digest), name, "application/octet-stream"
    )
    file.headers["Content-Length"] = str(size_bytes)
    return file
