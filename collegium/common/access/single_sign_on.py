"""The types and rules of single sign-on. Unlike `oidc`, this module does not load Authlib."""

import hmac
from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Self, TypeVar

from collegium.common.web.errors import NotAllowedError, UnauthenticatedError

_Role = TypeVar("_Role")

MAX_CODE_CHARACTERS = 8192
"""No authorization code that fits into a request line is refused. Those of Entra ID exceed 2,000."""


@dataclass(frozen=True)
class OidcAttempt:
    """The state, nonce and PKCE verifier of one sign-in, derived from a secret that the browser keeps."""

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

    @classmethod
    def resume(cls, secret: str, code: str, state: str) -> Self:
        """Return the attempt to which the provider has responded with this code and state.

        Raises:
            UnauthenticatedError: The browser with this secret did not start it.
        """
        attempt = cls.from_secret(secret)
        if not secret or not code or not hmac.compare_digest(state.encode(), attempt.state.encode()):
            raise UnauthenticatedError(
                "this sign-in has expired or was started in another browser; try again"
            )
        return attempt


@dataclass(frozen=True)
class OidcIdentity:
    """A user as the identity provider describes them.

    `values` are those of the role claim. None means that the provider sent no such claim, so the user's
    groups are unknown.
    """

    subject: str
    name: str
    values: frozenset[str] | None

    def find_role(self, roles: Mapping[str, _Role]) -> _Role:
        """Return the role of the first group in `roles` that the user is in, or raise `NotAllowedError`."""
        if self.values is None:
            raise NotAllowedError(
                "the identity provider did not list your groups: you have none, too many for a token, or it "
                "does not send the role claim; ask its administrator to send the groups that are assigned to "
                "this application",
                code="role_claim_missing",
            )
        for group, role in roles.items():
            if group in self.values:
                return role
        raise NotAllowedError("your account has no role here; ask the administrator for a group")
