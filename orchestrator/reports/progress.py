"""Each network's progress in an open round, and an estimate of its remaining time."""

from collections.abc import Sequence

from sqlalchemy import select

from contracts.api.rounds import ProgressResponse
from contracts.api.status import JobProgress
from contracts.protocol.phase import Phase
from orchestrator.chain.projection.state import RoundState
from orchestrator.database import UnitOfWork
from orchestrator.governance.members.tables import Contact

MAX_REPORT_AGE_S = 11 * 60
"""Two missed status reports: a node sends one at least every five minutes."""
EARLIER_ROUNDS = 5
"""Number of earlier rounds to search for one in which a network did the same work."""
_WORK_PHASES = (Phase.TRAINING, Phase.COMMITTING, Phase.ATTESTING)


def load_progress(unit: UnitOfWork, rounds: Sequence[RoundState], now_unix_s: int) -> list[ProgressResponse]:
    """Estimate how far each network is with its work in a round's current phase.

    Networks are listed in order of selection. The list is empty unless they are training, scoring adapters,
    or attesting (signing) the aggregated adapter.

    Args:
        unit: Database transaction.
        rounds: Consecutive rounds of one task, ending with the round in question.
        now_unix_s: Current time.
    """
    *earlier, state = rounds[-EARLIER_ROUNDS - 1 :]
    if state.phase not in _WORK_PHASES:
        return []
    phase, started_unix_s = state.phase.label, state.phases[-1].started_unix_s
    missing = state.missing(state.phase)
    previous_s = {
        node: seconds for each in earlier for node, seconds in each.work_seconds.get(phase, {}).items()
    }
    is_recent = Contact.last_contact_unix_s >= now_unix_s - MAX_REPORT_AGE_S
    reports = {
        contact.node: (job, contact.last_contact_unix_s - started_unix_s)
        for contact in unit.scalars(select(Contact).where(Contact.node.in_(missing), is_recent))
        for job in map(JobProgress.model_validate, contact.jobs)
        if (job.task, job.round, job.phase) == (state.task, state.round, phase)
    }
    return [
        _estimate(node, max(0, now_unix_s - started_unix_s), reports.get(node), previous_s.get(node))
        if node in missing
        else ProgressResponse(node=node, state="done")
        for node in (state.proposers if state.phase is Phase.TRAINING else state.voters)
    ]


def _estimate(
    node: str, elapsed_s: int, report: tuple[JobProgress, int] | None, previous_s: int | None
) -> ProgressResponse:
    """Estimate a node's remaining time from its reported progress, or else from its previous duration.

    Args:
        node: The node's address.
        elapsed_s: Seconds from the start of the phase until now.
        report: The job's progress, and the seconds from the start of the phase until the hub received that
            report (the node's last contact). None if there is no recent report.
        previous_s: Seconds that the node took for this phase in an earlier round, if known.
    """
    job, reported_s = report or (None, 0)
    known = ProgressResponse(
        node=node, state=job.state if job else "pending", percent=job.percent if job else None
    )
    if known.percent and reported_s > 0:
        total_s, basis = 100 * reported_s // known.percent, "progress"
    elif previous_s is not None:
        total_s, basis = previous_s, "previous_round"
    else:
        return known
    remaining_s = total_s - elapsed_s if total_s >= elapsed_s else None
    return ProgressResponse.from_source(known, remaining_s=remaining_s, estimated_from=basis)
