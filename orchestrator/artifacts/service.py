"""Artifacts in and out; most may have only what the chain has made public."""

from collections.abc import Iterable
from dataclasses import dataclass

from orchestrator.artifacts.grants import Grants
from orchestrator.artifacts.ports import ArtifactStore, UploadProgress, UploadRange
from orchestrator.audit.queries import AuditRepository
from orchestrator.audit.service import logged_digest
from orchestrator.audit.usage import UsageRepository, require_change_quota, require_within_quota
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.common.clock import Clock
from orchestrator.common.errors import NotAllowedError
from orchestrator.database import Database
from orchestrator.web.access import permissions
from orchestrator.web.access.principal import Principal

UPLOAD = "put_artifact"
"""The operation that the audit log has for an artifact's arrival."""


@dataclass(frozen=True)
class ArtifactService:
    """The store behind the API."""

    database: Database
    store: ArtifactStore
    grants: Grants
    clock: Clock
    daily_bytes: int
    """What one caller may store in a day."""

    def put(
        self, digest: str, principal: Principal, chunks: Iterable[bytes], length_bytes: int | None = None
    ) -> bool:
        """Store bytes under their digest; True when they are new.

        Raises:
            TooManyRequestsError: the caller has stored all that it may today.
            OrchestratorError: as ``Grants.require`` and ``ArtifactStore.put``.
        """
        self._require_allowance(principal, digest, length_bytes)
        is_new = self.store.put(digest, chunks, length_bytes)
        self._note(digest, principal, is_new=is_new)
        return is_new

    def append(
        self, digest: str, principal: Principal, upload_range: UploadRange, chunks: Iterable[bytes]
    ) -> UploadProgress:
        """Add a piece to what the caller has sent. Errors as ``put`` and ``ArtifactStore.append``."""
        self._require_allowance(principal, digest, upload_range.total_bytes)
        progress = self.store.append(digest, principal.account, upload_range, chunks)
        if progress.is_complete:
            self._note(digest, principal, is_new=progress.is_new)
        return progress

    def _require_allowance(self, principal: Principal, digest: str, size_bytes: int | None) -> None:
        """Before anything is stored. A day's last artifact may go beyond it: only the store judges sizes."""
        now_unix_s = self.clock.now_unix_s()
        with self.database.read() as unit:
            usage = unit[UsageRepository].today(principal.account, now_unix_s)
            require_change_quota(usage.changes + 1, principal.role, now_unix_s)
            require_within_quota(usage.stored_bytes + 1, self.daily_bytes, "store {} bytes", now_unix_s)
        if principal.node is not None:
            self.grants.authorize_upload(principal, digest, size_bytes)

    def _note(self, digest: str, principal: Principal, *, is_new: bool) -> None:
        """Have the audit log say that an artifact is there now.

        Also of one that is there already when the log does not say so: whoever stored it died before.
        """
        if not is_new:
            with self.database.read() as unit:
                if unit[AuditRepository].has_entry(UPLOAD, logged_digest(digest)):
                    return
        size_bytes = self.store.size_bytes(digest)
        with self.database.write() as unit:
            unit[UsageRepository].today(principal.account, self.clock.now_unix_s()).stored_bytes += size_bytes
            unit.note_change()

    def size_bytes(self, digest: str, principal: Principal) -> int:
        """An artifact's size, for whoever may read it.

        Raises:
            NotAllowedError: the chain has not made it public, and the caller is no coordinator.
            NotFoundError: it is not stored.
        """
        if not permissions.may(principal, "get_unpublished_artifact"):
            with self.database.read() as unit:
                is_public = unit[ProjectionRepository].references_digest(digest)
            if not is_public:
                # Said for unknown digests too: what is stored is nobody's business before it is public.
                raise NotAllowedError(
                    "this artifact is not public: the chain does not name it", code="not_public_yet"
                )
        return self.store.size_bytes(digest)
