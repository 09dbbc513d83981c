"""Streaming export of a task's evidence bundle."""

import logging
from collections.abc import Generator, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from sqlalchemy import select

from collegium.common.web.errors import NotFoundError, UnavailableError
from contracts.audit.evidence import Index, ListedAnchor, stream_bundle
from contracts.protocol.deployment import Deployment
from contracts.protocol.events import Opened
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.audit.export import stream_log
from orchestrator.audit.queries import AuditRepository
from orchestrator.audit.tables import AuditEpoch
from orchestrator.chain.projection.lookups import require_task
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import TaskState
from orchestrator.database import Database

if TYPE_CHECKING:
    from collegium.verify.facts import TaskFacts

_ROUNDS_AT_A_TIME = 50

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class EvidenceService:
    """Exports evidence as byte streams, which the caller must close."""

    database: Database
    artifacts: ArtifactStore
    deployment: Deployment
    rpc_urls: tuple[str, ...] = field(default=(), repr=False)
    """Tried in order. Without any, a bundle has no chain data."""

    def bundle(self, task: int) -> Generator[bytes]:
        """Stream a zip file with a task's artifacts, its chain data and the audit log.

        Raises:
            NotFoundError: The task does not exist. Raised by this call, before streaming starts.
            UnavailableError: No RPC endpoint serves the task. Raised by this call too.
        """
        with self.database.read() as unit:
            require_task(unit, task)
        snapshot, facts = self._record(task) if self.rpc_urls else (None, None)
        with self.database.read() as unit:
            state, epochs = require_task(unit, task), select(AuditEpoch).order_by(AuditEpoch.first)
            index = Index(
                task=task,
                spec_digest=state.terms.spec_digest,
                rounds_closed=facts.view.rounds_closed if facts else state.rounds_closed,
                last_audit_row=unit[AuditRepository].last_number(),
                anchors=tuple(map(ListedAnchor.model_validate, unit.scalars(epochs))),
            )
        log = stream_log(self.database, index.last_audit_row)
        return stream_bundle(index, self.deployment, log, self._stored(state, facts), snapshot)

    def _record(self, task: int) -> tuple[bytes, "TaskFacts"]:
        # Only an export needs the verifier loaded.
        from collegium.verify.errors import NO_VERDICT_ERRORS
        from collegium.verify.snapshot import record_snapshot

        for url in self.rpc_urls:
            try:
                return record_snapshot(url, self.deployment, task)
            except NO_VERDICT_ERRORS as error:
                logger.warning("cannot read task %d for its evidence bundle: %s", task, error)
        raise UnavailableError(
            "the hub cannot read the bundle's events from the chain; see its log, and try again"
        )

    def _stored(self, task: TaskState, facts: "TaskFacts | None") -> Iterator[tuple[str, Generator[bytes]]]:
        for digest in dict.fromkeys(self._named(task, facts)):
            try:
                yield digest, self.artifacts.chunks(digest)
            except NotFoundError:
                continue  # An expired proposal, or a withheld report. The verifier judges what is missing.

    def _named(self, task: TaskState, facts: "TaskFacts | None") -> Iterator[str]:
        """Yield only digests that are public on chain, never those of proposals that are still sealed."""
        yield from (task.terms.spec_digest, task.terms.initial_adapter_digest)
        if facts is not None:
            # The projection may lag behind the snapshot.
            for event in (each.event for each in facts.events):
                if isinstance(event, Opened) and event.task == task.task:
                    yield from (event.adapter_digest, event.report_digest)
            yield from (each.model_digest for each in facts.checkpoints)
        for after in range(0, task.rounds_requested, _ROUNDS_AT_A_TIME):
            with self.database.read() as unit:
                rounds = unit[ProjectionRepository].rounds_after(task.task, after, _ROUNDS_AT_A_TIME)
            for state in rounds:
                for proposal in state.proposals:
                    yield from (proposal.adapter_digest, proposal.report_digest)
                if state.aggregate_digest is not None:
                    yield state.aggregate_digest
