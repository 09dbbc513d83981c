"""Database tables for API tokens, sessions, users and passkeys."""

from typing import Literal

from sqlalchemy import JSON, ForeignKey, LargeBinary, String, UniqueConstraint
from sqlalchemy.orm import Mapped, mapped_column, relationship

from collegium.common.access.credentials import UNIQUE_IDS, ApiToken, Credential, DerivedRecord
from collegium.common.database.base import AddressColumn, Base, DataclassTable, RowNumber
from contracts.api.identity import Role
from orchestrator.web.access.principal import Principal

SessionKind = Literal["session", "ticket", "challenge"]


class _Credential(Credential):
    """A hashed secret and the principal that it stands for."""

    __abstract__ = True

    role: Mapped[Role] = mapped_column(String(20), sort_order=2)
    node: Mapped[str | None] = mapped_column(AddressColumn, sort_order=2)
    operations: Mapped[list[str] | None] = mapped_column(JSON(none_as_null=True), sort_order=2)

    def holder(self, token: int | None) -> Principal:
        """Return the credential's principal. `token` is the id of the API token it depends on, if any."""
        operations = None if self.operations is None else frozenset(self.operations)
        return Principal(self.name, self.role, self.expires_unix_s, self.node, operations, token)


class TokenRecord(_Credential, ApiToken):
    """An API token. If it was obtained by node sign-in, it is valid only while `signer` is the node's key."""

    created_unix_s: Mapped[int]
    issued_by: Mapped[str] = mapped_column(String(100))
    signer: Mapped[str | None] = mapped_column(AddressColumn, default=None)


class SessionRecord(_Credential):
    """A browser session, a sign-in ticket or a used challenge. It is deleted with its API token."""

    __tablename__ = "sessions"
    __table_args__ = UNIQUE_IDS

    kind: Mapped[SessionKind] = mapped_column(String(10))
    token: Mapped[int | None] = mapped_column(ForeignKey("api_tokens.id", ondelete="CASCADE"), index=True)
    opened_unix_s: Mapped[int] = mapped_column(default=0)
    user: Mapped[int | None] = mapped_column(
        ForeignKey("users.id", ondelete="CASCADE"), index=True, default=None
    )
    passkey: Mapped[int | None] = mapped_column(default=None)


class PasskeyRecord(DerivedRecord):
    """A passkey's public key (COSE) and credential id."""

    __tablename__ = "passkeys"
    __table_args__ = UNIQUE_IDS
    id: Mapped[int] = mapped_column(RowNumber, primary_key=True, init=False)
    user: Mapped[int] = mapped_column(ForeignKey("users.id", ondelete="CASCADE"), index=True)
    name: Mapped[str] = mapped_column(String(100))
    credential: Mapped[bytes] = mapped_column(LargeBinary, unique=True)
    public_key: Mapped[bytes] = mapped_column(LargeBinary)
    sign_count: Mapped[int]
    created_unix_s: Mapped[int]
    used_unix_s: Mapped[int | None] = mapped_column(default=None)


class UserRecord(DataclassTable):
    """A dashboard user. `subject` is the identity provider's subject, or the name for passkey users."""

    __tablename__ = "users"
    # Ids are never reused, because passkeys contain them.
    __table_args__ = (UniqueConstraint("sign_in_method", "subject", name="uq_users"), UNIQUE_IDS)
    id: Mapped[int] = mapped_column(RowNumber, primary_key=True, init=False)
    sign_in_method: Mapped[Literal["passkey", "provider"]] = mapped_column(String(10))
    subject: Mapped[str] = mapped_column(String(255))
    name: Mapped[str] = mapped_column(String(100))
    role: Mapped[Role] = mapped_column(String(20))
    node: Mapped[str | None] = mapped_column(AddressColumn)
    seen_unix_s: Mapped[int | None] = mapped_column(default=None)
    passkeys: Mapped[list[PasskeyRecord]] = relationship(
        lazy="selectin", cascade="all, delete-orphan", order_by=PasskeyRecord.id, init=False
    )

    def holder(self, method: str, expires_unix_s: int) -> Principal:
        """Return this user as the `Principal` of a new session.

        Its name includes the sign-in `method`, for the audit log.
        """
        name = f"{self.name[:80]} ({method})"
        return Principal(name, self.role, expires_unix_s, self.node, user=self.id)


class ChallengeKeyRow(Base):
    """The HMAC key for challenges, in a single row. It grants no access, and only proves a nonce's age."""

    __tablename__ = "challenge_key"
    is_state = False

    key: Mapped[str] = mapped_column(String(64), primary_key=True)
