"""A task's evidence bundle and the audit log, as streams."""

from collections.abc import Generator, Iterator
from dataclasses import dataclass

from sqlalchemy import select

from contracts.audit.evidence import Index, ListedAnchor, stream_bundle
from contracts.protocol.deployment import Deployment
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.audit.export import last_row_number, log_pieces
from orchestrator.audit.tables import AuditEpoch
from orchestrator.chain.projection.lookups import require_task
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import TaskState
from orchestrator.common.errors import NotFound
from orchestrator.database import Database

_ROUNDS_AT_A_TIME = 50


@dataclass(frozen=True)
class EvidenceService:
    """Who takes a stream closes it."""

    database: Database
    artifacts: ArtifactStore
    deployment: Deployment

    def audit_log(self) -> Generator[bytes]:
        """The whole log."""
        return log_pieces(self.database)

    def bundle(self, task: int) -> Generator[bytes]:
        """A task's bundle. Raises NotFound, before the first piece is asked for."""
        with self.database.read() as unit:
            state, epochs = require_task(unit, task), select(AuditEpoch).order_by(AuditEpoch.first)
            index = Index(
                task=task,
                spec_digest=state.terms.spec_digest,
                rounds_closed=state.rounds_closed,
                last_audit_row=last_row_number(unit),
                anchors=tuple(map(ListedAnchor.model_validate, unit.scalars(epochs))),
            )
        log = log_pieces(self.database, index.last_audit_row)
        return stream_bundle(index, self.deployment, log, self._stored(state))

    def _stored(self, task: TaskState) -> Iterator[tuple[str, Generator[bytes]]]:
        for digest in dict.fromkeys(self._named(task)):
            try:
                yield digest, self.artifacts.chunks(digest)
            except NotFound:
                continue  # A network may keep a report back; the verifier says what is missing.

    def _named(self, task: TaskState) -> Iterator[str]:
        """Only what the chain has made public: nothing that is behind a seal."""
        yield from (task.terms.spec_digest, task.terms.initial_adapter_digest)
        for after in range(0, task.rounds_requested, _ROUNDS_AT_A_TIME):
            with self.database.read() as unit:
                rounds = unit[ProjectionRepository].rounds_after(task.task, after, _ROUNDS_AT_A_TIME)
            for state in rounds:
                for proposal in state.proposals:
                    yield from (proposal.adapter_digest, proposal.report_digest)
                if state.aggregate_digest is not None:
                    yield state.aggregate_digest
