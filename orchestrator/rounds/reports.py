"""Reads the training reports that networks submit with their proposals."""

from pydantic import ValidationError

from collegium.web.errors import NotFoundError, TooLargeError
from contracts.api.models import NetworkReportResponse, ReportResponse
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.chain.projection.state import RoundState

_MAX_REPORT_BYTES = 1 << 16


def load_reports(
    state: RoundState, names: dict[str, str], artifacts: ArtifactStore
) -> tuple[ReportResponse, ...]:
    """Return the training report of each adapter that a node has proposed and revealed in a round.

    An entry's `report` is None if the file is missing, too large or invalid.

    Args:
        state: The round's on-chain state, from the hub's database.
        names: Display names, keyed by node address.
        artifacts: Store that holds the reports.
    """
    return tuple(
        ReportResponse.from_source(
            proposal,
            node_name=names.get(proposal.node),
            report=read_report(artifacts, proposal.report_digest),
        )
        for proposal in state.proposals
    )


def read_report(artifacts: ArtifactStore, digest: str) -> NetworkReportResponse | None:
    """Read a training report. Return None if it is missing, too large or invalid."""
    try:
        return NetworkReportResponse.model_validate_json(artifacts.read(digest, _MAX_REPORT_BYTES))
    except (NotFoundError, TooLargeError, ValidationError):
        return None
