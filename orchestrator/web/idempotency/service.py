"""Keeps the answers of requests that carry an ``Idempotency-Key``, so that the same request is done once."""

import secrets
from dataclasses import dataclass
from hashlib import sha256

from sqlalchemy import delete

from orchestrator.common.clock import Clock
from orchestrator.common.errors import ConflictError, TooManyRequestsError, UnprocessableError
from orchestrator.database import Database
from orchestrator.web.access.audit_context import get_quota_account
from orchestrator.web.idempotency.tables import IdempotencyRecord

RETENTION_S = 24 * 3600
"""How long an answer is given again."""
MAX_KEYS = 10_000
"""What is kept of one caller at a time."""
CLAIM_TIMEOUT_S = 120
"""After this time a request that gave no answer is taken for dead, and its key may be used again."""


@dataclass(frozen=True)
class IdempotencyService:
    """Claims, keeps and gives back; the claim of a process that died before its answer ends after a while."""

    database: Database
    clock: Clock

    def begin(self, *, owner: str, operation: str, key: str, request: bytes) -> IdempotencyRecord:
        """The request with the answer that it got before, or without one: claimed, to be answered now.

        Raises:
            UnprocessableError: the owner used the key of this operation for another request.
            ConflictError: the same request is being answered, or was answered with a secret.
            TooManyRequestsError: so many of the caller's are kept already.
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
                "the request with this Idempotency-Key is being answered; ask again soon",
                code="request_still_running",
            )
        if known.body is None:
            raise ConflictError(
                "this request was answered; the answer held a secret and cannot be repeated",
                code="response_not_stored",
            )
        return known

    def finish(
        self, claimed: IdempotencyRecord, status: int, headers: dict[str, str], body: bytes | None
    ) -> None:
        """Keep the answer; nothing happens when the claim was given to somebody else meanwhile."""
        with self.database.write() as unit:
            known = unit.get(IdempotencyRecord, claimed.scope)
            if known is not None and known.claim == claimed.claim:
                known.status, known.headers, known.body = status, headers, body
                known.claimed_unix_s = self.clock.now_unix_s()

    def release(self, claimed: IdempotencyRecord) -> None:
        """Forget a request that has no answer to keep, so that it can be sent again."""
        with self.database.write() as unit:
            unit.execute(delete(IdempotencyRecord).filter_by(scope=claimed.scope, claim=claimed.claim))
