"""The reports that networks hand in with their proposals, as far as they can be read."""

from dataclasses import dataclass

from pydantic import ValidationError

from contracts.api.models import NetworkReportAnswer, ReportAnswer
from contracts.phase import Phase
from orchestrator.database import Records
from orchestrator.domain.artifacts import ArtifactStore, ArtifactTooLarge
from orchestrator.domain.errors import NotFound
from orchestrator.domain.state import RoundState

_MOST_REPORT_BYTES = 1 << 16


@dataclass(frozen=True)
class ReportService:
    """Reads reports out of the store; they are public once their round's proposal phase is over."""

    records: Records
    artifacts: ArtifactStore

    def of_round(self, task: int, round_number: int) -> tuple[ReportAnswer, ...]:
        """A round's reports, by node; none before its proposal phase is over. Raises NotFound."""
        with self.records.read() as unit:
            state, names = unit.projection.round(task, round_number), unit.names.names()
        if state is None:
            raise NotFound(f"task {task} has no round {round_number}")
        return reports_of(state, names, self.artifacts)


def reports_of(
    state: RoundState, names: dict[str, str], artifacts: ArtifactStore
) -> tuple[ReportAnswer, ...]:
    """The reports of a round's proposals."""
    if state.phase <= Phase.TRAINING:
        return ()
    return tuple(
        ReportAnswer.of(
            proposal, node_name=names.get(proposal.node), report=_read(artifacts, proposal.report_digest)
        )
        for proposal in state.proposals
    )


def _read(artifacts: ArtifactStore, digest: str) -> NetworkReportAnswer | None:
    try:
        return NetworkReportAnswer.model_validate_json(artifacts.read(digest, _MOST_REPORT_BYTES))
    except (NotFound, ArtifactTooLarge, ValidationError):
        return None
