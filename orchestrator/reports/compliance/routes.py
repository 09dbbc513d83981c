"""REST endpoints for evidence bundles, the audit log export and records of processing activities."""

from collections.abc import Generator
from typing import Any

from fastapi import APIRouter, Request, Response

from contracts.api.processing_record import ProcessingRecordResponse
from contracts.audit import evidence
from orchestrator.artifacts.downloads import Downloads
from orchestrator.artifacts.service import ArtifactService
from orchestrator.audit import export
from orchestrator.options import AppOptions
from orchestrator.reports.compliance.evidence import EvidenceService
from orchestrator.reports.compliance.processing_record import build_processing_record
from orchestrator.web.access.principal import Principal
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.closing_stream import ClosingStream
from orchestrator.web.paths import TaskInPath
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1", tags=["compliance"], route_class=AuthenticatedRoute)


def _file(media_type: str) -> dict[int | str, dict[str, Any]]:
    return {200: {"content": {media_type: {"schema": {"type": "string", "format": "binary"}}}}}


@router.get("/tasks/{task}/evidence", response_class=ClosingStream, responses=_file(evidence.MEDIA_TYPE))
def export_evidence(task: TaskInPath, request: Request, services: ServicesDep, caller: Caller) -> Response:
    """Download a zip file of the task's artifacts and the audit log, for `collegium verify --bundle`."""
    chunks = services[EvidenceService].bundle(task)
    return stream_download(request, caller, chunks, f"evidence-task-{task}.zip", evidence.MEDIA_TYPE)


@router.get("/audit/export", response_class=ClosingStream, responses=_file(export.MEDIA_TYPE))
def export_audit_log(request: Request, services: ServicesDep, caller: Caller) -> Response:
    """Download the audit log as JSON Lines, for `collegium audit verify`."""
    return stream_download(
        request, caller, export.stream_log(services.database), "audit.jsonl", export.MEDIA_TYPE
    )


@router.get("/tasks/{task}/processing-record")
def get_processing_record(task: TaskInPath, services: ServicesDep, _: Caller) -> ProcessingRecordResponse:
    """Get the task's GDPR record of processing activities, and what the data controller must fill in."""
    with services.database.read() as unit:
        return build_processing_record(unit, services[ArtifactService].store, services[AppOptions], task)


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
