"""Decides which proposals have expired: those that were not accepted, once their appeal period is over.

Verification needs only their digests, and they may hold traces of records whose consent was withdrawn. The
decision follows from the chain and keeps no state of its own, so it also holds after a kill or a restore.

A member can put any digest into its messages. So naming a file must neither keep it for long, nor get it
deleted or refused if it is something other than a proposal.
"""

import json
import math
from collections.abc import Iterator
from itertools import chain

from sqlalchemy import String, cast, select

from collegium.common.web.errors import NotFoundError, TooLargeError
from contracts.protocol.messages import MAX_REPORT_BYTES
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.artifacts.tables import UploadGrant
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
                    yield from _list_proposed(unit, state) - _list_needed(state)


def has_expired(unit: UnitOfWork, store: ArtifactStore, digest: str) -> bool:
    """Return whether an artifact is a proposal that no round accepted, and whose first appeal period is over.

    The same bytes may also be an accepted proposal, a model or a task's file, which never expire.
    """
    projection = unit[ProjectionRepository]
    rounds = projection.find_rounds_by_artifact(digest)
    # A proposal that was never opened is known only from the outbox.
    relayed = (
        projection.round(task, number)
        for task, number in unit[OutboxRepository].find_rounds_by_digest(digest)
        if task is not None and number is not None
    )
    return (
        not any(digest in _list_needed(state) for state in rounds)
        and not projection.is_task_file(digest)
        and any(
            state is not None and _is_settled(projection, state) and digest in _list_proposed(unit, state)
            for state in chain(rounds, relayed)
        )
        and not _is_report(store, digest)
    )


def is_proposed_again(unit: UnitOfWork, digest: str) -> bool:
    """Return whether a round that may still accept this proposal has opened it, or got its upload."""
    projection = unit[ProjectionRepository]
    uploads = select(UploadGrant.task, UploadGrant.round).where(
        cast(UploadGrant.files, String).contains(mask_digest(digest))
    )
    rounds = [projection.round(task, number) for task, number in unit.execute(uploads)]
    rounds += (
        state for state in projection.find_rounds_by_artifact(digest) if _list_proposers(state, digest)
    )
    return not all(state is not None and _is_over(projection, state) for state in rounds)


def find_first_proposers(unit: UnitOfWork, digest: str) -> set[str]:
    """Return the nodes that opened this proposal on chain in the earliest round, and so did not copy it."""
    rounds = unit[ProjectionRepository].find_rounds_by_artifact(digest)
    rounds.sort(key=lambda state: state.closed_unix_s or math.inf)
    return next(filter(None, (_list_proposers(state, digest) for state in rounds)), set())


def _is_over(projection: ProjectionRepository, state: RoundState) -> bool:
    return state.closed_unix_s is not None and projection.is_final(state)


def _is_settled(projection: ProjectionRepository, state: RoundState) -> bool:
    """Return whether a round's end is confirmed, and its appeal period is over by the chain's clock."""
    if state.closed_unix_s is None or not projection.is_final(state):
        return False
    task, last = projection.task(state.task), projection.last_block()
    assert task is not None
    assert last is not None
    return last.timestamp_unix_s >= state.closed_unix_s + task.terms.appeal_s


def _is_report(store: ArtifactStore, digest: str) -> bool:
    """Tell a report by its content, because a proposer can also name an adapter as its report."""
    try:
        return isinstance(json.loads(store.read(digest, MAX_REPORT_BYTES)), dict)
    except (NotFoundError, TooLargeError, ValueError, RecursionError):
        return False


def _list_proposers(state: RoundState, digest: str) -> set[str]:
    return {each.node for each in state.proposals if each.adapter_digest == digest}


def _list_proposed(unit: UnitOfWork, state: RoundState) -> set[str]:
    relayed = unit[OutboxRepository].list_adapter_digests(state.task, state.round)
    return {each.adapter_digest for each in state.proposals}.union(relayed)


def _list_needed(state: RoundState) -> set[str | None]:
    """Return the adapters that a verifier may read for a round, even a rejected, aborted or voided one."""
    return {state.parent_digest, state.aggregate_digest, *(each.adapter_digest for each in state.accepted)}
