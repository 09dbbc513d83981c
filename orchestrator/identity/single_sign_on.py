"""Types for single sign-on, and the mapping from the identity provider's groups to roles."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Self, cast

from pydantic import TypeAdapter

from collegium.web.errors import NotAllowedError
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


@dataclass(frozen=True)
class RoleMap:
    """Maps role claim values to roles. The first match, in the order of the settings, wins."""

    grants: tuple[tuple[str, RoleGrant], ...] = ()

    @classmethod
    def parse(cls, mapping: Mapping[str, str]) -> Self:
        """Parse a mapping from identity provider groups to roles, or raise `ValueError`.

        Example: `{"it-staff": "admin", "clinic": "operator:0x…"}`.
        """
        return cls(tuple((value, _grant(text)) for value, text in mapping.items()))

    def grant_for(self, identity: OidcIdentity) -> RoleGrant:
        """Return the user's role, or raise `NotAllowedError` if none of their groups has one."""
        for value, grant in self.grants:
            if value in identity.values:
                return grant
        raise NotAllowedError("your account has no role at this hub; ask the consortium's admin for a group")


_OPERATOR = re.compile(r"operator:(0x[0-9a-fA-F]{40})")


def _grant(text: str) -> RoleGrant:
    if match := _OPERATOR.fullmatch(text):
        return RoleGrant("operator", TypeAdapter(Address).validate_python(match[1]))
    if text in ("admin", "auditor"):
        return RoleGrant(cast(Role, text))
    raise ValueError(f"{text!r} is none of admin, auditor and operator:0x… with a node's address")
