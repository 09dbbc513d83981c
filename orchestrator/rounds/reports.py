"""The reports that networks hand in with their proposals, as far as they can be read."""

from pydantic import ValidationError

from contracts.api.models import NetworkReportResponse, ReportResponse
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.chain.projection.state import RoundState
from orchestrator.common.errors import NotFound, TooLarge

_MAX_REPORT_BYTES = 1 << 16


def load_reports(
    state: RoundState, names: dict[str, str], artifacts: ArtifactStore
) -> tuple[ReportResponse, ...]:
    """The reports of a round's proposals."""
    return tuple(
        ReportResponse.from_source(
            proposal,
            node_name=names.get(proposal.node),
            report=read_report(artifacts, proposal.report_digest),
        )
        for proposal in state.proposals
    )


def read_report(artifacts: ArtifactStore, digest: str) -> NetworkReportResponse | None:
    """A report; None where it is not stored, or is none."""
    try:
        return NetworkReportResponse.model_validate_json(artifacts.read(digest, _MAX_REPORT_BYTES))
    except (NotFound, TooLarge, ValidationError):
        return None
