"""Who may ask: tokens, sessions, and the ways to get one."""

from typing import Literal

from pydantic import Field

from contracts.api.base import ResponseModel

Role = Literal["admin", "operator", "auditor", "coordinator"]
"""The consortium's admin; the operator of one network; an auditor, who reads; the coordinator of rounds."""


class TokenResponse(ResponseModel):
    """A token, without its secret."""

    token: int
    name: str
    role: Role
    node: str | None
    operations: tuple[str, ...] | None
    created_unix_s: int
    expires_unix_s: int
    issued_by: str


class TokenSecretResponse(TokenResponse):
    """A token with its secret, which is never shown again."""

    secret: str = Field(repr=False)


class ChallengeResponse(ResponseModel):
    """What to sign as a personal message (EIP-191); ``text`` is made of the other fields."""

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
    """A sign-in link, without the hub's own address: it works once, and so long."""

    url: str
    ttl_s: int


class SessionResponse(ResponseModel):
    """A browser that is signed in; ``token`` is the one that opened the session, null for people."""

    session: int
    name: str
    role: Role
    node: str | None
    token: int | None
    expires_unix_s: int


class PasskeyResponse(ResponseModel):
    """A passkey, by the name that its owner gave it."""

    passkey: int
    name: str
    created_unix_s: int
    used_unix_s: int | None


class PersonResponse(ResponseModel):
    """Somebody who comes by a passkey, or has come by the identity provider; ``seen_unix_s`` says when."""

    person: int
    name: str
    way: Literal["passkey", "provider"]
    role: Role
    node: str | None
    seen_unix_s: int | None
    passkeys: tuple[PasskeyResponse, ...]
