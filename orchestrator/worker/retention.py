"""Retention: artifacts that nothing names are removed after a while.

What the chain, an order, an intent, an evaluation or an offer names is never removed. An artifact that
nothing names was uploaded for a proposal that was never made, or for a task that was never ordered. Each that
is removed leaves a row in the audit log.
"""

import logging
from dataclasses import dataclass

from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.audit.queries import AuditRepository
from orchestrator.audit.service import logged_digest
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.common.clock import Clock
from orchestrator.common.correlation import new_correlation_id
from orchestrator.composition import open_artifacts
from orchestrator.database import Database, UnitOfWork
from orchestrator.governance.council.queries import GovernanceActionRepository
from orchestrator.models.queries import EvaluationRepository
from orchestrator.settings import Settings
from orchestrator.tasks.queries import SpecRepository
from orchestrator.web.access.audit_context import AuditAction, AuditContext

logger = logging.getLogger(__name__)

PARTIAL_UPLOAD_RETENTION_S = 24 * 3600
"""An upload that was begun can be gone on with for a day."""
_NEWEST_BLOCK_S = 24 * 3600
REMOVAL = "remove_artifact"
"""The operation that the audit log has for an artifact's end."""


@dataclass(frozen=True)
class RetentionService:
    """Removes what nothing names and nobody has uploaded for ``retention_s``."""

    database: Database
    artifacts: ArtifactStore
    clock: Clock
    retention_s: int

    def sweep(self) -> list[str]:
        """Remove them, and what unfinished uploads left; the digests of those that are gone."""
        now_unix_s = self.clock.now_unix_s()
        # Inside a writing unit: no other sweep is at work.
        with self.database.write() as unit:
            last = unit[ProjectionRepository].last_block()
            self.artifacts.put_back()
        if last is None or last.timestamp_unix_s < now_unix_s - _NEWEST_BLOCK_S:
            # While the projection is built anew, it names less than the chain does.
            logger.info("artifacts are not swept: no block of the last 24 hours was read")
            return []
        self.artifacts.remove_parts(now_unix_s - PARTIAL_UPLOAD_RETENTION_S)
        before_unix_s = now_unix_s - self.retention_s
        old = [
            each for each in self.artifacts.untouched_since(before_unix_s) if not self._is_referenced(each)
        ]
        if removed := [digest for digest in old if self._remove(digest, before_unix_s)]:
            logger.info("removed %d artifacts that nothing names", len(removed))
        return removed

    def _is_referenced(self, digest: str) -> bool:
        with self.database.read() as unit:
            return is_referenced(unit, digest)

    def _remove(self, digest: str, before_unix_s: int) -> bool:
        # Inside a writing unit: nobody can record a name for it meanwhile.
        with self.database.write() as unit:
            if is_referenced(unit, digest) or not self.artifacts.remove_untouched(digest, before_unix_s):
                return False
            action = AuditAction(REMOVAL, new_correlation_id(), body_digest=logged_digest(digest))
            attempt = AuditContext(lambda: action, principal="retention", role="host")
            unit[AuditRepository].append(attempt.entry("done", self.clock.now_unix_s()))
        return True


def is_referenced(unit: UnitOfWork, digest: str) -> bool:
    """Whether anything that is recorded names an artifact."""
    return (
        unit[ProjectionRepository].references_digest(digest)
        or unit[GovernanceActionRepository].references_digest(digest)
        # Also the adapter and the report behind a seal.
        or unit[OutboxRepository].references_digest(digest)
        or unit[EvaluationRepository].references_digest(digest)
        or unit[SpecRepository].references_digest(digest)
    )


def open_retention(settings: Settings, database: Database, clock: Clock) -> RetentionService | None:
    """What removes artifacts that nothing names; None where everything is kept."""
    if settings.artifact_retention_days == 0:
        return None
    retention_s = settings.artifact_retention_days * 24 * 3600
    return RetentionService(database, open_artifacts(settings), clock, retention_s)
