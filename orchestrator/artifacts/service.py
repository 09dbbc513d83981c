"""Access control, quotas and auditing for artifact uploads and downloads."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from collegium.common.web.errors import NotAllowedError, NotFoundError
from orchestrator.artifacts.expiry import find_first_proposers, has_expired, is_proposed_again
from orchestrator.artifacts.grants import Grants
from orchestrator.artifacts.ports import ArtifactStore, UploadProgress, UploadRange
from orchestrator.audit.queries import AuditRepository
from orchestrator.audit.service import mask_digest
from orchestrator.audit.usage import UsageRepository, require_change_quota, require_within_quota
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.common.clock import WallClock
from orchestrator.common.errors import ProposalDeletedError
from orchestrator.database import Database, UnitOfWork
from orchestrator.web.access import permissions
from orchestrator.web.access.principal import Principal

UPLOAD = "put_artifact"
"""The operation under which uploads appear in the audit log."""


@dataclass(frozen=True)
class ArtifactService:
    """Applies permissions and quotas in front of the artifact store."""

    database: Database
    store: ArtifactStore
    grants: Grants
    clock: WallClock
    daily_bytes: int
    """Upload quota per account and day."""
    is_in_spec: Callable[[UnitOfWork, str], bool] = lambda _unit, _digest: False
    """Whether a spec names an artifact as its plugin or probe records, which every network may read."""

    def put(
        self, digest: str, principal: Principal, chunks: Iterable[bytes], length_bytes: int | None = None
    ) -> bool:
        """Store an uploaded artifact, if the caller is permitted to, and return whether it is new.

        A node needs a proposer's grant: an API token for transferring one round's artifacts.

        The upload is written to the audit log and counted against the daily quota.

        Args:
            digest: Expected SHA-256.
            principal: The uploader.
            chunks: The content.
            length_bytes: Its size, if known.

        Raises:
            TooManyRequestsError: The caller's daily quota is used up.
            NotAllowedError: The caller is a node without a proposer's grant, or the grant is used up.
            TooLargeError: The artifact exceeds the size limit of the store or the grant.
            ProposalDeletedError: The caller is a node, and it is an expired proposal.
            DigestMismatchError: The content does not match the digest.
            StorageFullError: The store is full.
        """
        self._require_allowance(principal, digest, length_bytes)
        is_new = self.store.put(digest, chunks, length_bytes)
        self._note(digest, principal, is_new=is_new)
        return is_new

    def append(
        self, digest: str, principal: Principal, upload_range: UploadRange, chunks: Iterable[bytes]
    ) -> UploadProgress:
        """Add a chunk to the caller's resumable artifact upload, if permitted, and return the progress.

        A node needs a proposer's grant: an API token for transferring one round's artifacts.

        The last chunk verifies and stores the artifact, which is then audited and counted against the quota.

        Args:
            digest: Expected SHA-256 of the whole artifact.
            principal: The uploader.
            upload_range: Where the chunk belongs.
            chunks: The chunk's content.

        Raises:
            TooManyRequestsError: The caller's daily quota is used up.
            NotAllowedError: The caller is a node without a proposer's grant, or the grant is used up.
            TooLargeError: The artifact exceeds the size limit of the store or the grant.
            ProposalDeletedError: The caller is a node, and it is an expired proposal.
            ConflictError: The offset is wrong, or too many uploads are unfinished.
            ChunkLengthError: The chunk is longer than announced.
            DigestMismatchError: The complete content does not match the digest.
            StorageFullError: The store is full.
        """
        self._require_allowance(principal, digest, upload_range.total_bytes)
        progress = self.store.append(digest, principal.account, upload_range, chunks)
        if progress.is_complete:
            self._note(digest, principal, is_new=progress.is_new)
        return progress

    def _require_allowance(self, principal: Principal, digest: str, size_bytes: int | None) -> None:
        """Check quota and grant before storing anything. The day's last upload may overshoot the quota."""
        now_unix_s = self.clock.now_unix_s()
        with self.database.read() as unit:
            usage = unit[UsageRepository].today(principal.account, now_unix_s)
            require_change_quota(usage.changes + 1, principal.role, now_unix_s)
            require_within_quota(usage.stored_bytes + 1, self.daily_bytes, "store {} bytes", now_unix_s)
        if principal.node is None:
            # A proposer may have named the digest of a future aggregate or task, which must not block it.
            return
        with self.database.read() as unit:
            proposers = find_first_proposers(unit, digest)
            is_expired = bool(proposers) and has_expired(unit, self.store, digest)
        # Training is deterministic, so a network may arrive at its own expired proposal again.
        if is_expired and principal.node not in proposers:
            raise ProposalDeletedError(digest)
        self.grants.authorize_upload(principal, digest, size_bytes)
        if is_expired:
            with self.database.read() as unit:
                # The grant now names the file, which counts only while the grant's round is open.
                if not is_proposed_again(unit, digest):
                    raise ProposalDeletedError(digest)

    def _note(self, digest: str, principal: Principal, *, is_new: bool) -> None:
        """Audit an upload, also of an existing artifact whose first uploader died before being audited."""
        if not is_new:
            with self.database.read() as unit:
                if unit[AuditRepository].has_entry(UPLOAD, mask_digest(digest)):
                    return
        size_bytes = self.store.size_bytes(digest)
        with self.database.write() as unit:
            unit[UsageRepository].today(principal.account, self.clock.now_unix_s()).stored_bytes += size_bytes
            unit.note_change()

    def size_bytes(self, digest: str, principal: Principal) -> int:
        """Return an artifact's size, if the caller may read it.

        Raises:
            NotAllowedError: It is not yet public on chain, and the caller may not read unpublished artifacts.
            ProposalDeletedError: It was a proposal that has expired.
            NotFoundError: It is not stored for another reason.
        """
        if not permissions.may(principal, "get_unpublished_artifact"):
            with self.database.read() as unit:
                is_public = unit[ProjectionRepository].references_digest(digest) or self.is_in_spec(
                    unit, digest
                )
            if not is_public:
                # The same error for unknown digests, so that sealed proposals cannot be probed.
                raise NotAllowedError(
                    "this artifact is not public: the chain does not name it", code="not_public_yet"
                )
        try:
            return self.store.size_bytes(digest)
        except NotFoundError:
            with self.database.read() as unit:
                if has_expired(unit, self.store, digest) and not is_proposed_again(unit, digest):
                    raise ProposalDeletedError(digest) from None
            raise
