"""Reads the training reports that networks submit with their proposals."""

from pydantic import ValidationError

from collegium.web.errors import NotFoundError, TooLargeError
from contracts.api.models import NetworkReportResponse
from orchestrator.artifacts.ports import ArtifactStore

_MAX_REPORT_BYTES = 1 << 16


def read_report(artifacts: ArtifactStore, digest: str) -> NetworkReportResponse | None:
    """Read a training report. Return None if it is missing, too large or invalid."""
    try:
        return NetworkReportResponse.model_validate_json(artifacts.read(digest, _MAX_REPORT_BYTES))
    except (NotFoundError, TooLargeError, ValidationError):
        return None
