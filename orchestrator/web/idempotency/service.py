"""Storage for idempotency keys and their responses."""

import secrets
from dataclasses import dataclass
from hashlib import sha256

from sqlalchemy import delete

from collegium.common.web.audit_context import get_quota_account
from collegium.common.web.errors import ConflictError, TooManyRequestsError, UnprocessableError
from orchestrator.common.clock import WallClock
from orchestrator.database import Database
from orchestrator.web.idempotency.tables import IdempotencyRecord

RETENTION_S = 24 * 3600
"""How long a response can be replayed."""
MAX_KEYS = 10_000
"""Maximum number of stored keys per account."""
CLAIM_TIMEOUT_S = 120
"""After this time, a request without a response is presumed dead and its key can be reused."""


@dataclass(frozen=True)
class IdempotencyService:
    """Claims idempotency keys and stores responses. The claim of a crashed process expires."""

    database: Database
    clock: WallClock

    def begin(self, *, owner: str, operation: str, key: str, request: bytes) -> IdempotencyRecord:
        """Reserve an idempotency key for a request, or return the response that is already stored for it.

        Args:
            owner: Identifies the caller's credential.
            operation: The operation id.
            key: Value of the `Idempotency-Key` header.
            request: The request's path, query and body.

        Returns:
            The record, whose `status` is None if the caller must now handle the request.

        Raises:
            UnprocessableError: The key was used for a different request.
            ConflictError: The request is still running, or its response held a secret.
            TooManyRequestsError: The account has too many stored keys.
        """
        now_unix_s = self.clock.now_unix_s()
        scope = sha256(f"{owner}\n{operation}\n{key}".encode()).hexdigest()
        fingerprint = sha256(request).hexdigest()
        account, _ = get_quota_account()
        with self.database.write() as unit:
            unit.execute(
                delete(IdempotencyRecord).where(IdempotencyRecord.claimed_unix_s <= now_unix_s - RETENTION_S)
            )
            known = unit.get(IdempotencyRecord, scope)
            if (
                known is None
                and unit.count(IdempotencyRecord, IdempotencyRecord.account == account) >= MAX_KEYS
            ):
                raise TooManyRequestsError(
                    "too many of your Idempotency-Keys are kept; send none",
                    3600,
                    code="too_many_idempotency_keys",
                )
            if known is None or (
                known.status is None and now_unix_s >= known.claimed_unix_s + CLAIM_TIMEOUT_S
            ):
                return unit.merge(
                    IdempotencyRecord(scope, secrets.token_hex(16), account, fingerprint, now_unix_s)
                )
        if known.fingerprint != fingerprint:
            raise UnprocessableError(
                "this Idempotency-Key was sent with another request before", code="idempotency_key_reused"
            )
        if known.status is None:
            raise ConflictError(
                "the request with this Idempotency-Key is still running; retry shortly",
                code="request_still_running",
            )
        if known.body is None:
            raise ConflictError(
                "this request has succeeded, but its response held a secret and cannot be replayed",
                code="response_not_stored",
            )
        return known

    def finish(
        self, claimed: IdempotencyRecord, status: int, headers: dict[str, str], body: bytes | None
    ) -> None:
        """Store a response for replay, unless another request has since taken over its idempotency key.

        Args:
            claimed: The record that `begin` returned.
            status: HTTP status.
            headers: Headers to replay.
            body: Body to replay, or None if it holds a secret.
        """
        with self.database.write() as unit:
            known = unit.get(IdempotencyRecord, claimed.scope)
            if known is not None and known.claim == claimed.claim:
                known.status, known.headers, known.body = status, headers, body
                known.claimed_unix_s = self.clock.now_unix_s()

    def release(self, claimed: IdempotencyRecord) -> None:
        """Free an idempotency key that `begin` reserved, so that the request can be retried."""
        with self.database.write() as unit:
            unit.execute(delete(IdempotencyRecord).filter_by(scope=claimed.scope, claim=claimed.claim))
