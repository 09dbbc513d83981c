"""Types for single sign-on, and the mapping from the identity provider's groups to roles."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Self, cast

from pydantic import TypeAdapter

from collegium.common.web.errors import NotAllowedError
from contracts.api.identity import Role
from contracts.protocol.messages import Address


@dataclass(frozen=True)
class OidcAttempt:
    """The state, nonce and PKCE verifier of one sign-in, derived from a secret in the browser's cookie."""

    state: str
    nonce: str
    verifier: str

    @classmethod
    def from_secret(cls, secret: str) -> Self:
        """Derive the OIDC state, nonce and PKCE verifier from a 256-bit secret.

        None of them reveals the secret or the others.
        """
        state, nonce, verifier = (
            sha256(f"{part}:{secret}".encode()).hexdigest() for part in ("state", "nonce", "verifier")
        )
        return cls(state, nonce, verifier)


@dataclass(frozen=True)
class OidcIdentity:
    """A user as the identity provider describes them. `values` are the values of the role claim."""

    subject: str
    name: str
    values: frozenset[str]


@dataclass(frozen=True)
class RoleGrant:
    """A role, and an operator's node."""

    role: Role
    node: str | None = None


def find_grant(roles: Mapping[str, RoleGrant], identity: OidcIdentity) -> RoleGrant:
    """Return the role of the first group in `roles` that the user is in, or raise `NotAllowedError`."""
    for group, grant in roles.items():
        if group in identity.values:
            return grant
    raise NotAllowedError("your account has no role at this hub; ask the consortium's admin for a group")


_OPERATOR = re.compile(r"operator:(0x[0-9a-fA-F]{40})")


def parse_grant(text: str) -> RoleGrant:
    """Parse `admin`, `auditor` or `operator:0x…`, or raise `ValueError`."""
    if match := _OPERATOR.fullmatch(text):
        return RoleGrant("operator", TypeAdapter(Address).validate_python(match[1]))
    if text in ("admin", "auditor"):
        return RoleGrant(cast(Role, text))
    raise ValueError(f"{text!r} is none of admin, auditor and operator:0x… with a node's address")
