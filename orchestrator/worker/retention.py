"""Garbage collection of artifacts that nothing references.

An artifact is never deleted while the chain, a governance action, an intent, an evaluation or a task template
references it. Unreferenced artifacts come from proposals that were never submitted or tasks that were never
created. Every deletion is written to the audit log.
"""

import logging
from dataclasses import dataclass

from collegium.web.audit_context import AuditAction, AuditContext
from collegium.web.correlation import new_correlation_id
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.audit.queries import AuditRepository
from orchestrator.audit.service import mask_digest
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.common.clock import Clock
from orchestrator.database import Database, UnitOfWork
from orchestrator.governance.council.queries import GovernanceActionRepository
from orchestrator.models.queries import EvaluationRepository
from orchestrator.tasks.queries import SpecRepository

logger = logging.getLogger(__name__)

PARTIAL_UPLOAD_RETENTION_S = 24 * 3600
"""How long an interrupted upload can be resumed."""
_NEWEST_BLOCK_S = 24 * 3600
REMOVAL = "remove_artifact"
"""The operation name of an artifact's deletion in the audit log."""


@dataclass(frozen=True)
class RetentionService:
    """Deletes unreferenced artifacts.

    Args:
        database: Holds the references and the audit log.
        artifacts: The artifact store.
        clock: Time source.
        retention_s: Minimum time since an artifact's last upload before it may be deleted.
    """

    database: Database
    artifacts: ArtifactStore
    clock: Clock
    retention_s: int

    def sweep(self) -> list[str]:
        """Delete old unreferenced artifacts and stale partial uploads; return the deleted digests.

        Interrupted removals are undone first. Nothing is deleted unless a block from the last 24 hours is
        indexed, because an outdated copy of the chain's state could miss references.
        """
        now_unix_s = self.clock.now_unix_s()
        # The write lock excludes other sweeps.
        with self.database.write() as unit:
            last = unit[ProjectionRepository].last_block()
            self.artifacts.restore_interrupted_removals()
        if last is None or last.timestamp_unix_s < now_unix_s - _NEWEST_BLOCK_S:
            # A projection that is still being rebuilt lacks references that the chain has.
            logger.info("skipping artifact cleanup: no block from the last 24 hours is indexed")
            return []
        self.artifacts.remove_stale_uploads(now_unix_s - PARTIAL_UPLOAD_RETENTION_S)
        before_unix_s = now_unix_s - self.retention_s
        old = [
            each for each in self.artifacts.list_unused_since(before_unix_s) if not self._is_referenced(each)
        ]
        if removed := [digest for digest in old if self._remove(digest, before_unix_s)]:
            logger.info("deleted %d unreferenced artifacts", len(removed))
        return removed

    def _is_referenced(self, digest: str) -> bool:
        with self.database.read() as unit:
            return is_referenced(unit, digest)

    def _remove(self, digest: str, before_unix_s: int) -> bool:
        # The write lock keeps a new reference from being added meanwhile.
        with self.database.write() as unit:
            if is_referenced(unit, digest) or not self.artifacts.remove_if_unused(digest, before_unix_s):
                return False
            action = AuditAction(REMOVAL, new_correlation_id(), body_digest=mask_digest(digest))
            attempt = AuditContext(lambda: action, principal="retention", role="host")
            unit[AuditRepository].append(attempt.entry("done", self.clock.now_unix_s()))
        return True


def is_referenced(unit: UnitOfWork, digest: str) -> bool:
    """Return whether anything in the database references the artifact with this digest."""
    return (
        unit[ProjectionRepository].references_digest(digest)
        or unit[GovernanceActionRepository].references_digest(digest)
        # This includes the adapter and report of a sealed proposal.
        or unit[OutboxRepository].references_digest(digest)
        or unit[EvaluationRepository].references_digest(digest)
        or unit[SpecRepository].references_digest(digest)
    )
