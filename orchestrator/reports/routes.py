"""REST endpoints for compliance and study reports, the overview and the progress of rounds."""

from collections.abc import Generator
from typing import Any

from fastapi import APIRouter, Request, Response
from fastapi.responses import HTMLResponse

from collegium.common.web.pagination import PagingDep
from collegium.study.report import CONTENT_SECURITY_POLICY
from contracts.api.base import ListPage
from contracts.api.overview import OverviewResponse
from contracts.api.processing_record import ProcessingRecordResponse
from contracts.api.rounds import ProgressResponse
from contracts.audit import evidence
from orchestrator.artifacts.downloads import Downloads
from orchestrator.artifacts.service import ArtifactService
from orchestrator.audit import export
from orchestrator.chain.projection.lookups import require_round
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.models.routes import ModelInQuery
from orchestrator.options import AppOptions
from orchestrator.reports.consortium import ConsortiumView
from orchestrator.reports.evidence import EvidenceService
from orchestrator.reports.overview import build_overview
from orchestrator.reports.processing_record import build_processing_record
from orchestrator.reports.progress import EARLIER_ROUNDS, load_progress
from orchestrator.reports.study import build_study
from orchestrator.web.access.principal import Principal
from orchestrator.web.authorization import AuthenticatedRoute, CurrentPrincipal
from orchestrator.web.closing_stream import ClosingStream
from orchestrator.web.paths import RoundInPath, TaskInPath
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1", route_class=AuthenticatedRoute)


def _file(media_type: str) -> dict[int | str, dict[str, Any]]:
    return {200: {"content": {media_type: {"schema": {"type": "string", "format": "binary"}}}}}


@router.get(
    "/tasks/{task}/evidence",
    tags=["compliance"],
    response_class=ClosingStream,
    responses=_file(evidence.MEDIA_TYPE),
)
def export_evidence(
    task: TaskInPath, request: Request, services: ServicesDep, caller: CurrentPrincipal
) -> Response:
    """Download the task's artifacts, signed events and the audit log, for `collegium verify --bundle`."""
    chunks = services[EvidenceService].bundle(task)
    return stream_download(request, caller, chunks, f"evidence-task-{task}.zip", evidence.MEDIA_TYPE)


@router.get(
    "/audit/export", tags=["compliance"], response_class=ClosingStream, responses=_file(export.MEDIA_TYPE)
)
def export_audit_log(request: Request, services: ServicesDep, caller: CurrentPrincipal) -> Response:
    """Download the audit log as JSON Lines, for `collegium audit verify`."""
    return stream_download(
        request, caller, export.stream_log(services.database), "audit.jsonl", export.MEDIA_TYPE
    )


@router.get("/tasks/{task}/processing-record", tags=["compliance"])
def get_processing_record(task: TaskInPath, services: ServicesDep) -> ProcessingRecordResponse:
    """Get the task's GDPR record of processing activities, and what the data controller must fill in."""
    with services.database.read() as unit:
        return build_processing_record(unit, services[ArtifactService].store, services[AppOptions], task)


@router.get("/tasks/{task}/study-report", tags=["models"], response_class=HTMLResponse, responses={409: {}})
def get_study_report(task: TaskInPath, services: ServicesDep, model: ModelInQuery = None) -> HTMLResponse:
    """Get a validated model's study report: one HTML file, organised by the TRIPOD+AI checklist."""
    with services.database.read() as unit:
        study = build_study(
            ConsortiumView(unit, services.clock), services[ArtifactService].store, task, model
        )
    return HTMLResponse(study.render(), headers={"Content-Security-Policy": CONTENT_SECURITY_POLICY})


@router.get("/overview", tags=["health"])
def get_overview(services: ServicesDep, caller: CurrentPrincipal) -> OverviewResponse:
    """Get the caller's pending decisions and the hub's problems, as on the dashboard's first page."""
    with services.database.read() as unit:
        return build_overview(ConsortiumView(unit, services.clock), caller)


@router.get("/tasks/{task}/rounds/{round_number}/progress", tags=["rounds"])
def list_progress(
    task: TaskInPath, round_number: RoundInPath, services: ServicesDep, paging: PagingDep
) -> ListPage[ProgressResponse]:
    """List the progress and estimated time left of each network that is currently working on a round."""
    with services.database.read() as unit:
        require_round(unit, task, round_number)
        after = max(0, round_number - 1 - EARLIER_ROUNDS)
        rounds = unit[ProjectionRepository].rounds_after(task, after, round_number - after)
        found = load_progress(unit, rounds, services.clock.now_unix_s())
    return paging.by_key(found, lambda each: each.node.lower(), str)


def stream_download(
    request: Request, who: Principal, chunks: Generator[bytes], name: str, kind: str
) -> Response:
    """Stream a file as an attachment, counted against the caller's limit of concurrent downloads.

    Args:
        request: The current request.
        who: The authenticated caller.
        chunks: The file's content; closed when the response ends.
        name: File name for the `Content-Disposition` header.
        kind: Media type.
    """
    downloads: Downloads = request.app.state.downloads
    headers = {"Content-Disposition": f'attachment; filename="{name}"', "Cache-Control": "no-store"}
    return ClosingStream(downloads.limit(who, chunks), headers, kind)
