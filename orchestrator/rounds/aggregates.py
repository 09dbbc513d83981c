"""Finds forged rounds by comparing the hub's aggregates with the models on chain.

No verdict is stored, so it follows reorganisations, rebuilds and voided rounds.
"""

import logging
from collections.abc import Sequence
from functools import cached_property

from sqlalchemy import select

from contracts.api.lifecycle import DetailedWait
from contracts.api.lineage import hash_aggregate_inputs
from contracts.api.rounds import VoterMetric
from orchestrator.chain.projection.document_kinds import Label
from orchestrator.chain.projection.documents import DocumentStore
from orchestrator.chain.projection.lookups import require_task
from orchestrator.chain.projection.state import RoundState, build_key, build_state_key
from orchestrator.chain.projection.tables import LABELS
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, Repository, UnitOfWork
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.rounds.tables import AggregateRecord

logger = logging.getLogger(__name__)

_DIFFERING = (
    select(AggregateRecord)
    .join(LABELS, LABELS.c.key == AggregateRecord.key)
    .where(LABELS.c.label == Label.MODEL, LABELS.c.value != AggregateRecord.digest)
)


class AggregateRepository(Repository):
    """Compares the coordinators' aggregates with the projection."""

    @cached_property
    def mismatches(self) -> list[tuple[RoundState, AggregateRecord]]:
        """The final rounds, not voided, for which the hub computed another model, by task and round."""
        records = {each.key: each for each in self._session.scalars(_DIFFERING)}
        states = DocumentStore(self._session).get_many(RoundState, records) if records else []
        pairs = ((state, records[build_state_key(state)]) for state in states if not state.is_voided)
        return [(state, record) for state, record in pairs if record.inputs_digest == _hash_inputs(state)]

    @cached_property
    def forged_rounds(self) -> dict[int, int]:
        """The first forged round of each task that has one."""
        return {state.task: state.round for state, _ in reversed(self.mismatches)}

    def is_usable(self, state: RoundState) -> bool:
        """Return whether a final round's model is neither voided, nor forged, nor built on a forged one."""
        forged = self.forged_rounds.get(state.task)
        return not state.is_voided and (forged is None or state.round < forged)

    def references_digest(self, digest: str) -> bool:
        """Return whether a coordinator has reported an aggregate with this digest."""
        return self._session.scalar(select(AggregateRecord.key).filter_by(digest=digest).limit(1)) is not None

    def load_voter_metrics(self, task: int) -> dict[int, VoterMetric]:
        """Return, by round, the metric that voters reported for each of a task's final models."""
        query = (
            select(AggregateRecord.key, AggregateRecord.voter_metric)
            .join(LABELS, (LABELS.c.key == AggregateRecord.key) & (LABELS.c.value == AggregateRecord.digest))
            .where(LABELS.c.label == Label.MODEL, AggregateRecord.voter_metric.is_not(None))
            .where(AggregateRecord.key.between(build_key(task, 0), build_key(task + 1)))
        )
        return {
            int(key.rpartition("/")[2]): VoterMetric.model_validate(metric)
            for key, metric in self._session.execute(query)
        }

    def list_unchecked(self, states: Sequence[RoundState]) -> list[int]:
        """Return the numbers of those final rounds whose aggregate no coordinator has reported."""
        query = select(AggregateRecord).where(AggregateRecord.key.in_(map(build_state_key, states)))
        inputs = {each.key: each.inputs_digest for each in self._session.scalars(query)}
        return [each.round for each in states if inputs.get(build_state_key(each)) != _hash_inputs(each)]


def list_forged_rounds(unit: UnitOfWork, now_unix_s: int) -> list[DetailedWait]:
    """Return a wait for each forged round, while the council can still void it or cancel its task."""
    found = []
    for state, _ in unit[AggregateRepository].mismatches:
        task = require_task(unit, state.task)
        until_unix_s = (state.closed_unix_s or 0) + task.terms.appeal_s
        if now_unix_s < until_unix_s or not task.is_over:
            found.append(
                DetailedWait(
                    party="council",
                    cause="forged",
                    task=state.task,
                    round=state.round,
                    since_unix_s=state.closed_unix_s or 0,
                    until_unix_s=until_unix_s,
                )
            )
    return found


def announce_forged_rounds(database: Database, clock: WallClock) -> None:
    """Emit one `round.forged` event for each forged round."""
    with database.read() as unit:
        if all(record.is_announced for _, record in unit[AggregateRepository].mismatches):
            return
    with database.write() as unit:
        for state, record in unit[AggregateRepository].mismatches:
            if not record.is_announced:
                record.is_announced = True
                logger.error(
                    "round %d of task %d is forged; the council must void it", state.round, state.task
                )
                facts = {"aggregate_digest": state.aggregate_digest, "computed_digest": record.digest}
                event = Announcement("round.forged", state.task, state.round, facts=facts)
                unit[StreamRepository].append(event, clock.now_unix_s())


def _hash_inputs(state: RoundState) -> str:
    return hash_aggregate_inputs(state.parent_digest, state.accepted)
