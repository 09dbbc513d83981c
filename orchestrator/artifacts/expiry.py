"""Decides which proposals have expired: those that were not accepted, once their appeal period is over.

Verification needs only their digests, and they may hold traces of records whose consent was withdrawn. The
decision follows from the chain and keeps no state of its own, so it also holds after a kill or a restore.
"""

from collections.abc import Iterator

from sqlalchemy import String, cast, select

from orchestrator.artifacts.tables import Grant
from orchestrator.audit.service import mask_digest
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import RoundState
from orchestrator.database import UnitOfWork

_ROUNDS_AT_A_TIME = 50


def iter_unaccepted(unit: UnitOfWork) -> Iterator[str]:
    """Yield the digests of the proposals that were refused, not judged or never opened in settled rounds."""
    projection = unit[ProjectionRepository]
    for task in projection.tasks():
        for after in range(0, task.rounds_closed, _ROUNDS_AT_A_TIME):
            for state in projection.rounds_after(task.task, after, _ROUNDS_AT_A_TIME):
                if _is_settled(projection, state) and len(state.accepted) < len(state.proposers):
                    opened = {each.adapter_digest for each in state.proposals}
                    relayed = unit[OutboxRepository].list_adapter_digests(state.task, state.round)
                    yield from opened.union(relayed) - _list_needed(state)


def is_unneeded(unit: UnitOfWork, digest: str) -> bool:
    """Return whether tasks and rounds name an artifact only as a settled round's unaccepted proposal.

    The same bytes may also be an accepted proposal, a model, a task's file, or a proposal of a later round.
    """
    projection = unit[ProjectionRepository]
    if projection.is_task_file(digest) or any(
        digest in _list_needed(state) or not _is_settled(projection, state)
        for state in projection.find_rounds_by_artifact(digest)
    ):
        return False
    # A proposal that is still sealed is known only from its upload, and then from the outbox.
    uploads = select(Grant.task, Grant.round).where(cast(Grant.files, String).contains(mask_digest(digest)))
    return all(
        task is not None and number is not None and _is_settled(projection, projection.round(task, number))
        for task, number in (*unit.execute(uploads), *unit[OutboxRepository].find_rounds_by_digest(digest))
    )


def find_expired_proposers(unit: UnitOfWork, digest: str) -> set[str]:
    """Return the nodes that opened this proposal on chain if it has expired, and otherwise an empty set."""
    rounds = unit[ProjectionRepository].find_rounds_by_artifact(digest)
    nodes = {each.node for state in rounds for each in state.proposals if each.adapter_digest == digest}
    return nodes if nodes and is_unneeded(unit, digest) else set()


def _is_settled(projection: ProjectionRepository, state: RoundState | None) -> bool:
    """Return whether a round's end is confirmed, and its appeal period is over by the chain's clock."""
    if state is None or state.closed_unix_s is None or not projection.is_final(state):
        return False
    task, last = projection.task(state.task), projection.last_block()
    assert task is not None
    assert last is not None
    return last.timestamp_unix_s >= state.closed_unix_s + task.terms.appeal_s


def _list_needed(state: RoundState) -> set[str]:
    """Return the artifacts that a verifier may read for a round, even a rejected, aborted or voided one."""
    return {
        state.parent_digest,
        *(each.adapter_digest for each in state.accepted),
        *(each.report_digest for each in state.proposals),
        *(each.aggregate_digest for each in state.attestations),
    }
