"""Schemas for authentication: API tokens, sessions, passkeys and users."""

from typing import Literal

from pydantic import Field

from contracts.api.base import ResponseModel

Role = Literal["admin", "operator", "auditor", "coordinator"]
"""The consortium's admin, one network's operator, a read-only auditor, or the round coordinator."""


class TokenResponse(ResponseModel):
    """An API token, without its secret."""

    token: int
    name: str
    role: Role
    node: str | None
    operations: tuple[str, ...] | None
    created_unix_s: int
    expires_unix_s: int
    issued_by: str


class TokenSecretResponse(TokenResponse):
    """A new API token with its secret, which is shown only once."""

    secret: str = Field(repr=False)


class ChallengeResponse(ResponseModel):
    """A sign-in challenge. Sign `text`, which is built from the other fields, as an EIP-191 message."""

    url: str
    node: str
    signer: str
    chain_id: int
    registry: str
    nonce: str
    issued_unix_s: int
    expires_unix_s: int
    text: str


class TicketResponse(ResponseModel):
    """A single-use sign-in link. `url` is relative to the hub, and expires after `ttl_s` seconds."""

    url: str
    ttl_s: int


class SessionResponse(ResponseModel):
    """A dashboard session. `token` is the API token that opened it, or null if a user signed in."""

    session: int
    name: str
    role: Role
    node: str | None
    token: int | None
    expires_unix_s: int


class PasskeyResponse(ResponseModel):
    """A passkey, with the name that its owner gave it."""

    passkey: int
    name: str
    created_unix_s: int
    used_unix_s: int | None


class UserResponse(ResponseModel):
    """A dashboard user, who signs in by passkey or single sign-on. `seen_unix_s` is the last sign-in."""

    user: int
    name: str
    sign_in_method: Literal["passkey", "provider"]
    role: Role
    node: str | None
    seen_unix_s: int | None
    passkeys: tuple[PasskeyResponse, ...]
