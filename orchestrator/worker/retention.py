"""Deletion of expired proposals (see ``artifacts.expiry``), and of artifacts that nothing references.

Unreferenced artifacts come from proposals that were never submitted or tasks that were never created.
Deletions are written to the audit log.
"""

import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from collegium.common.web.audit_context import AuditAction, AuditContext
from collegium.common.web.correlation import new_correlation_id
from orchestrator.artifacts.expiry import has_expired, is_proposed_again, iter_unaccepted
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.audit.queries import AuditRepository
from orchestrator.audit.service import mask_digest
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.governance.council.queries import GovernanceActionRepository
from orchestrator.rounds.aggregates import AggregateRepository
from orchestrator.tasks.queries import SpecRepository

logger = logging.getLogger(__name__)

PARTIAL_UPLOAD_RETENTION_S = 24 * 3600
"""How long an interrupted upload can be resumed."""
_NEWEST_BLOCK_S = 24 * 3600
REMOVAL = "remove_artifact"
"""The operation name of an artifact's deletion in the audit log."""
_Rule = Callable[[UnitOfWork, str], bool]


@dataclass(frozen=True)
class RetentionService:
    """Deletes expired proposals and unreferenced artifacts.

    Args:
        database: Holds the references and the audit log.
        artifacts: The artifact store.
        clock: Time source.
        retention_s: Time from an unreferenced artifact's last upload to its deletion; 0 keeps it.
    """

    database: Database
    artifacts: ArtifactStore
    clock: WallClock
    retention_s: int

    def sweep(self) -> list[str]:
        """Delete expired proposals, old unreferenced artifacts and stale uploads; return the digests.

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
        # A later upload may belong to a round that is not indexed yet.
        indexed_unix_s = last.timestamp_unix_s
        stored = set(self.artifacts.list_unused_since(indexed_unix_s))
        with self.database.read() as unit:
            unaccepted = sorted(stored.intersection(iter_unaccepted(unit)))
        removed = self._remove_all(unaccepted, self._is_obsolete, indexed_unix_s)
        if self.retention_s:
            before_unix_s = now_unix_s - self.retention_s
            old = self.artifacts.list_unused_since(before_unix_s)
            removed += self._remove_all(old, lambda unit, each: not is_referenced(unit, each), before_unix_s)
        if removed:
            logger.info("deleted %d expired proposals and unreferenced artifacts", len(removed))
        return removed

    def _is_obsolete(self, unit: UnitOfWork, digest: str) -> bool:
        # A task that is still being prepared keeps a proposal.
        return has_expired(unit, self.artifacts, digest) and not (
            is_proposed_again(unit, digest)
            # The coordinator reports an aggregate before it uploads it, and so before the chain names it.
            or unit[AggregateRepository].references_digest(digest)
            or unit[GovernanceActionRepository].references_digest(digest)
            or unit[SpecRepository].references_digest(digest)
        )

    def _remove_all(self, digests: Iterable[str], may_go: _Rule, before_unix_s: int) -> list[str]:
        def is_candidate(digest: str) -> bool:
            with self.database.read() as unit:
                return may_go(unit, digest)

        candidates = list(filter(is_candidate, digests))
        return [digest for digest in candidates if self._remove(digest, may_go, before_unix_s)]

    def _remove(self, digest: str, may_go: _Rule, before_unix_s: int) -> bool:
        # The write lock keeps a new reference from being added meanwhile.
        with self.database.write() as unit:
            if not may_go(unit, digest) or not self.artifacts.remove_if_unused(digest, before_unix_s):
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
        or bool(unit[OutboxRepository].find_rounds_by_digest(digest))
        or unit[SpecRepository].references_digest(digest)
    )
