"""Requests with an ``Idempotency-Key`` in a table."""

from sqlalchemy import delete, func, select
from sqlalchemy.orm import Session

from orchestrator.database.models import IdempotencyRow
from orchestrator.domain.idempotency import Claim, IdempotencyRecord, KeptAnswer


class IdempotencyRepository:
    """Requests that carry an ``Idempotency-Key``."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def of_scope(self, scope: str) -> IdempotencyRecord | None:
        """The request of a scope."""
        row = self._session.get(IdempotencyRow, scope)
        if row is None:
            return None
        answer = None if row.status is None else KeptAnswer(row.status, row.headers, row.body)
        claim = Claim(row.scope, row.token)
        return IdempotencyRecord(claim, row.fingerprint, row.claimed_unix_s, row.account, answer)

    def count(self, account: str) -> int:
        """How many requests of a caller are kept."""
        query = select(func.count()).select_from(IdempotencyRow).where(IdempotencyRow.account == account)
        return self._session.scalar(query) or 0

    def save(self, record: IdempotencyRecord) -> None:
        """Insert or replace the request of its scope."""
        answer = record.answer
        self._session.merge(
            IdempotencyRow(
                scope=record.claim.scope,
                token=record.claim.token,
                fingerprint=record.fingerprint,
                claimed_unix_s=record.claimed_unix_s,
                account=record.account,
                status=None if answer is None else answer.status,
                headers={} if answer is None else dict(answer.headers),
                body=None if answer is None else answer.body,
            )
        )
        self._session.flush()

    def remove(self, claim: Claim) -> None:
        """Forget a request, if the claim still holds."""
        self._session.execute(
            delete(IdempotencyRow).where(
                IdempotencyRow.scope == claim.scope, IdempotencyRow.token == claim.token
            )
        )

    def remove_claimed_until(self, unix_s: int) -> None:
        """Forget all requests that were claimed at that time or before."""
        self._session.execute(delete(IdempotencyRow).where(IdempotencyRow.claimed_unix_s <= unix_s))
