"""Model pages: list, model card and downloads."""

from typing import Annotated, Literal

from fastapi import Query
from fastapi.responses import Response

from collegium.study.plots import CurvePlots, Forest
from contracts.digests import Digest
from contracts.validation.results import VALIDATION_FILE
from orchestrator.artifacts.service import ArtifactService
from orchestrator.dashboard.context import PageContextDep, PageRouter
from orchestrator.dashboard.pages.tasks import load_spec_context
from orchestrator.dashboard.rendering import get_request_translator
from orchestrator.governance.members.withdrawals import list_related_withdrawals
from orchestrator.models.routes import ModelInPath, ModelInQuery, get_validation
from orchestrator.models.service import build_model_card, list_newest_models
from orchestrator.models.validation import load_validation
from orchestrator.reports.routes import get_study_report, stream_download
from orchestrator.reports.study import list_missing_networks
from orchestrator.web.paths import TaskInPath

router = PageRouter()

_ROWS = 25
_Number = Annotated[int, Query(ge=0, lt=1 << 32)]


@router.get("/models", name="list_models")
def show_models(
    ctx: PageContextDep, task: _Number = 0, after_task: _Number = 0, after_round: _Number = 0
) -> Response:
    """List models, newest first, optionally for one task."""
    with ctx.read_consortium() as consortium:
        page = list_newest_models(
            consortium.unit, task or None, (after_task, after_round) if after_task else None, _ROWS
        )
        return ctx.render(
            "models/list",
            consortium=consortium,
            page=page,
        )


@router.get("/models/{digest}", name="get_model")
def show_model(digest: ModelInPath, ctx: PageContextDep, task: _Number = 0) -> Response:
    """Show a model's validation and card. `task` chooses among tasks that produced the same model."""
    with ctx.read_consortium() as consortium:
        card = build_model_card(consortium.unit, ctx.services[ArtifactService].store, digest, task or None)
        is_shown = card.model.validation is not None and ctx.may("get_validation")
        validation = load_validation(consortium.unit, card.model.task, digest) if is_shown else None
        curves = validation.overall.curves if validation else None
        return ctx.render(
            "models/card",
            consortium=consortium,
            card=card,
            validation=validation,
            plots=curves and CurvePlots(curves, get_request_translator(ctx.request).number),
            sites=validation and Forest.from_sites(validation),
            subgroups=validation and Forest.from_subgroups(validation),
            missing=list_missing_networks(consortium, card),
            task=(found := consortium.task(card.model.task)),
            **load_spec_context(ctx, found),
            withdrawals=list_related_withdrawals(consortium.unit, digest=digest),
        )


@router.get("/tasks/{task}/study-report", name="get_study_report")
def show_study_report(task: TaskInPath, ctx: PageContextDep, model: ModelInQuery = None) -> Response:
    """Show a model's study report."""
    return get_study_report(task, ctx.services, model)


@router.get("/tasks/{task}/validation.json", name="get_validation")
def download_validation(task: TaskInPath, ctx: PageContextDep, model: ModelInQuery = None) -> Response:
    """Download a model's validation under the file name that `collegium.Run` expects."""
    return Response(
        get_validation(task, ctx.services, model).model_dump_json(),
        headers={"Content-Disposition": f'attachment; filename="{VALIDATION_FILE}"'},
        media_type="application/json",
    )


@router.get("/files/{digest}/{name}", name="get_artifact")
def download_file(
    digest: Digest, name: Literal["adapter.safetensors", "task.json"], ctx: PageContextDep
) -> Response:
    """Download a published artifact under the file name that `collegium.Run` expects."""
    artifacts = ctx.services[ArtifactService]
    size_bytes = artifacts.size_bytes(digest, ctx.session)
    file = stream_download(
        ctx.request, ctx.session, artifacts.store.chunks(digest), name, "application/octet-stream"
    )
    file.headers["Content-Length"] = str(size_bytes)
    return file
