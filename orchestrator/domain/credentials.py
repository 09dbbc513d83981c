"""What is kept of the credentials that were given out, never their secrets."""

from dataclasses import dataclass
from typing import Literal

from contracts.api.identity import Role


@dataclass(frozen=True)
class TokenRecord:
    """An API token without the token. ``issued_by`` names who asked for it.

    ``signer`` is the signing key that its holder proved, if it was given for that: it ends with that key.
    """

    id: int
    name: str
    role: Role
    node: str | None
    operations: frozenset[str] | None
    created_unix_s: int
    expires_unix_s: int
    issued_by: str
    signer: str | None = None


@dataclass(frozen=True)
class NewToken:
    """A token that is about to be recorded."""

    name: str
    role: Role
    node: str | None
    operations: frozenset[str] | None
    created_unix_s: int
    expires_unix_s: int
    issued_by: str
    signer: str | None = None


SessionKind = Literal["session", "ticket", "challenge"]


@dataclass(frozen=True)
class SessionRecord:
    """A browser's session, a ticket that opens one, or a challenge that was met.

    ``token`` is the token that it rests on, if any.
    """

    kind: SessionKind
    name: str
    role: Role
    node: str | None
    operations: frozenset[str] | None
    token: int | None
    expires_unix_s: int


@dataclass(frozen=True)
class OpenSession:
    """A browser's session under its number."""

    session: int
    name: str
    role: Role
    node: str | None
    token: int | None
    expires_unix_s: int
