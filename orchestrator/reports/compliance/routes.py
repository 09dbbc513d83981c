"""A task's evidence bundle and its record of processing activities, and the audit log as a file."""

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
from orchestrator.web.services import ServicesOfApp

router = APIRouter(prefix="/v1", tags=["compliance"], route_class=AuthenticatedRoute)


def _file(media_type: str) -> dict[int | str, dict[str, Any]]:
    return {200: {"content": {media_type: {"schema": {"type": "string", "format": "binary"}}}}}


@router.get("/tasks/{task}/evidence", response_class=ClosingStream, responses=_file(evidence.MEDIA_TYPE))
def export_evidence(task: TaskInPath, request: Request, services: ServicesOfApp, caller: Caller) -> Response:
    """A zip of the task's artifacts and the audit log, which `collegium verify --bundle` checks."""
    chunks = services[EvidenceService].bundle(task)
    return stream_download(request, caller, chunks, f"evidence-task-{task}.zip", evidence.MEDIA_TYPE)


@router.get("/audit/export", response_class=ClosingStream, responses=_file(export.MEDIA_TYPE))
def export_audit_log(request: Request, services: ServicesOfApp, caller: Caller) -> Response:
    """The whole audit log, one row a line, which `collegium audit verify` checks."""
    return stream_download(
        request, caller, services[EvidenceService].audit_log(), "audit.jsonl", export.MEDIA_TYPE
    )


@router.get("/tasks/{task}/processing-record")
def get_processing_record(task: TaskInPath, services: ServicesOfApp, _: Caller) -> ProcessingRecordResponse:
    """What the hub knows for the record of processing activities, and what the controller must add."""
    with services.database.read() as unit:
        return build_processing_record(unit, services[ArtifactService].store, services[AppOptions], task)


def stream_download(
    request: Request, who: Principal, chunks: Generator[bytes], name: str, kind: str
) -> Response:
    """A file to save; it counts as an artifact on its way."""
    downloads: Downloads = request.app.state.downloads
    headers = {"Content-Disposition": f'attachment; filename="{name}"', "Cache-Control": "no-store"}
    return ClosingStream(downloads.counted(who, chunks), headers, kind)
