"""Streaming export of a task's evidence bundle."""

from collections.abc import Generator, Iterator
from dataclasses import dataclass

from sqlalchemy import select

from collegium.web.errors import NotFoundError
from contracts.audit.evidence import Index, ListedAnchor, stream_bundle
from contracts.protocol.deployment import Deployment
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.audit.export import stream_log
from orchestrator.audit.queries import AuditRepository
from orchestrator.audit.tables import AuditEpoch
from orchestrator.chain.projection.lookups import require_task
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import TaskState
from orchestrator.database import Database

_ROUNDS_AT_A_TIME = 50


@dataclass(frozen=True)
class EvidenceService:
    """Exports evidence as byte streams, which the caller must close."""

    database: Database
    artifacts: ArtifactStore
    deployment: Deployment

    def bundle(self, task: int) -> Generator[bytes]:
        """Stream a zip file with a task's artifacts and the audit log.

        Raises:
            NotFoundError: The task does not exist. Raised by this call, before streaming starts.
        """
        with self.database.read() as unit:
            state, epochs = require_task(unit, task), select(AuditEpoch).order_by(AuditEpoch.first)
            index = Index(
                task=task,
                spec_digest=state.terms.spec_digest,
                rounds_closed=state.rounds_closed,
                last_audit_row=unit[AuditRepository].last_number(),
                anchors=tuple(map(ListedAnchor.model_validate, unit.scalars(epochs))),
            )
        log = stream_log(self.database, index.last_audit_row)
        return stream_bundle(index, self.deployment, log, self._stored(state))

    def _stored(self, task: TaskState) -> Iterator[tuple[str, Generator[bytes]]]:
        for digest in dict.fromkeys(self._named(task)):
            try:
                yield digest, self.artifacts.chunks(digest)
            except NotFoundError:
                continue  # An expired proposal, or a withheld report. The verifier judges what is missing.

    def _named(self, task: TaskState) -> Iterator[str]:
        """Yield only digests that are public on chain, never those of proposals that are still sealed."""
        yield from (task.terms.spec_digest, task.terms.initial_adapter_digest)
        for after in range(0, task.rounds_requested, _ROUNDS_AT_A_TIME):
            with self.database.read() as unit:
                rounds = unit[ProjectionRepository].rounds_after(task.task, after, _ROUNDS_AT_A_TIME)
            for state in rounds:
                for proposal in state.proposals:
                    yield from (proposal.adapter_digest, proposal.report_digest)
                if state.aggregate_digest is not None:
                    yield state.aggregate_digest
