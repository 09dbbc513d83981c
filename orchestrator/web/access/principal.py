"""The authenticated caller."""

from dataclasses import dataclass, field
from typing import get_args

from contracts.api.identity import Role

ROLES: tuple[Role, ...] = get_args(Role)
FRESH_S = 30 * 60
GRANT = "grant of a round"
"""Reserved name of the tokens with which a node transfers a round's artifacts."""


@dataclass(frozen=True)
class Principal:
    """An authenticated caller.

    Attributes:
        name: Name of the token or user.
        role: Determines the permissions.
        expires_unix_s: When the credential expires.
        node: The operator's node; None for all other roles.
        operations: The token's scope, or None for everything that the role allows.
        token: Id of the API token, if one was used.
    """

    name: str
    role: Role
    expires_unix_s: int
    node: str | None = None
    operations: frozenset[str] | None = None
    token: int | None = None
    user: int | None = None
    """Id of the signed-in dashboard user, if any."""
    signed_in_unix_s: int | None = None
    """When the browser session began; None for API tokens."""
    session: int | None = None
    """The id of the browser session, if the request came with one."""
    passkey: int | None = None
    """The id of the passkey that the user signed in with."""
    token_hash: str | None = field(default=None, repr=False)
    """The hash of the API token that was presented; it changes when the token is rotated."""

    def is_fresh(self, now_unix_s: int) -> bool:
        """Return whether the caller signed in within the last 30 minutes, or uses an API token.

        Creating credentials requires this, which limits what a stolen session cookie can do.
        """
        return self.signed_in_unix_s is None or now_unix_s < self.signed_in_unix_s + FRESH_S

    @property
    def key(self) -> str:
        """A string that identifies the caller by role, name, node and API token id."""
        return f"{self.role}:{self.name}:{self.node}:{self.token}"

    @property
    def account(self) -> str:
        """The identifier under which the caller's requests count against rate limits and quotas.

        All operator tokens of a network share one. Its per-round tokens for transferring artifacts share
        another, so a stolen operator token cannot lock the network out of its rounds.
        """
        if self.name == GRANT:
            return f"grant:{self.node}"
        return f"node:{self.node}" if self.node is not None else f"{self.role}:{self.name}:{self.token}"
