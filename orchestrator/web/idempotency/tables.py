"""Database table for idempotency keys."""

from typing import Any

from sqlalchemy import String
from sqlalchemy.orm import Mapped, mapped_column

from collegium.common.database.base import DataclassTable


class IdempotencyRecord(DataclassTable):
    """One idempotent request. `scope` hashes caller, operation and key; `fingerprint` hashes the request.

    Only the holder of `claim` may store the response. `status` is None until then, and `body` stays None if
    the response held a secret.
    """

    __tablename__ = "idempotency_keys"
    is_state = False

    scope: Mapped[str] = mapped_column(String(64), primary_key=True)
    claim: Mapped[str] = mapped_column(String(32))
    account: Mapped[str] = mapped_column(String(250), index=True)
    fingerprint: Mapped[str] = mapped_column(String(64))
    claimed_unix_s: Mapped[int] = mapped_column(index=True)
    status: Mapped[int | None] = mapped_column(default=None)
    headers: Mapped[dict[str, Any]] = mapped_column(default_factory=dict)
    body: Mapped[bytes | None] = mapped_column(default=None)
