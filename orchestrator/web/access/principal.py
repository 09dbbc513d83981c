"""Who asks, and in which role."""

from dataclasses import dataclass, field
from typing import get_args

from contracts.api.identity import Role

ROLES: tuple[Role, ...] = get_args(Role)
FRESH_S = 30 * 60
GRANT = "grant of a round"
"""The name of those tokens of a node that are not its operators', and of no others."""


@dataclass(frozen=True)
class Principal:
    """Somebody whose credential was checked; it is worthless from ``expires_unix_s`` on.

    An operator is bound to the ``node`` of its network, nobody else is to any. ``operations`` None means all
    that the role may do; else only these. ``token`` is the number of the token that was shown, if it was one.
    """

    name: str
    role: Role
    expires_unix_s: int
    node: str | None = None
    operations: frozenset[str] | None = None
    token: int | None = None
    user: int | None = None
    """The number of who is at a browser, if the hub knows them by name."""
    signed_in_unix_s: int | None = None
    """Since when there is the session; None for a token."""
    session: int | None = None
    """The id of the browser session, if the request came with one."""
    passkey: int | None = None
    """The id of the passkey that the user signed in with."""
    token_hash: str | None = field(default=None, repr=False)
    """The hash of the API token that was presented; it changes when the token is rotated."""

    def is_fresh(self, now_unix_s: int) -> bool:
        """Whether it may make what outlasts it: an old cookie is the likeliest thing to be stolen."""
        return self.signed_in_unix_s is None or now_unix_s < self.signed_in_unix_s + FRESH_S

    @property
    def key(self) -> str:
        """What tells this caller from every other."""
        return f"{self.role}:{self.name}:{self.node}:{self.token}"

    @property
    def account(self) -> str:
        """Whom bounds count: however many tokens a network's operators have, they are one.

        Its grants are another: a thief among its operators does not keep it from its rounds.
        """
        if self.name == GRANT:
            return f"grant:{self.node}"
        return f"node:{self.node}" if self.node is not None else f"{self.role}:{self.name}:{self.token}"
