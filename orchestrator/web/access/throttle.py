"""How often whoever asks may ask; counted in this process, for each principal by itself.

Where several processes answer for one hub, each allows its share of a limit: together they never allow more.

Nobody is refused for what others do. So nothing that a member needs is counted by address: hundreds of
hospitals may have the same one. A wrong token is no guess that could ever be right, it has 256 random bits;
what it costs is work, so the answers to an address that shows many of them come late.
"""

import math
from dataclasses import dataclass

from contracts.api.identity import Role
from orchestrator.common.errors import TooManyRequestsError
from orchestrator.web.access.addresses import normalize_address
from orchestrator.web.access.permissions import REVOCATION_OPERATIONS
from orchestrator.web.access.principal import ROLES, Principal
from orchestrator.web.access.rate_limiter import RateLimiter
from orchestrator.web.access.rates import Rate

AUTH_FAILURE_BURST = 60
"""Wrong credentials of an address that are answered at once; then one after each pause."""
AUTH_FAILURE_INTERVAL_S = 0.1
MAX_AUTH_FAILURE_DELAY_S = 2.0
"""An honest client whose token has ended waits no longer to be told, whoever shares its address."""

PRIVILEGED_RATE_FACTOR = 5
"""How much more than a network an admin and the coordinator may ask, who do so for everybody."""
_ALL = "all"
ANONYMOUS_SHARES = 20
"""So many at least have to join in before strangers have used up what all of them together may ask."""
BODY_BYTES_PER_REQUEST = 1 << 14
"""A body counts as one more request for each of these, because reading JSON takes the processor."""


@dataclass(frozen=True)
class Limits:
    """Written like ``600/minute``; ``requests`` None: no limit per principal.

    They hold for all ``processes`` of the API together.
    """

    requests: str | None = "6000/minute"
    contract_signatures: str = "600/minute"
    auth_failure_interval_s: float = AUTH_FAILURE_INTERVAL_S
    processes: int = 1

    def check(self) -> None:
        """Raises ValueError when one of them cannot be read, or has no share for each process."""
        for limit in (self.requests, self.contract_signatures):
            if limit is not None:
                self.share(limit)

    def share(self, limit: str) -> Rate:
        """What one process allows of a limit. Raises ValueError as ``check``."""
        return Rate.parse(limit).share(self.processes)


class Throttle:
    """Counts, and refuses what is too much."""

    def __init__(self, limits: Limits) -> None:
        self._requests = {} if limits.requests is None else _by_role(limits.share(limits.requests))
        self._contract_signatures = _build_limiter(limits.share(limits.contract_signatures))
        anonymous_rate = limits.share(limits.contract_signatures)
        self._anonymous_signatures = _build_limiter(anonymous_rate)
        """Of all strangers together: what the chain's provider is asked may cost money."""
        self._signatures_per_address = _build_limiter(
            Rate(max(1, anonymous_rate.amount // ANONYMOUS_SHARES), anonymous_rate.window_s)
        )
        self._refusals = RateLimiter(AUTH_FAILURE_BURST, limits.auth_failure_interval_s)

    def check_request(self, principal: Principal, operation: str | None = None) -> None:
        """Somebody known asks for something. Raises TooManyRequestsError.

        What ends a token counts for the token that asks: else a thief could keep a member from it.
        """
        if self._requests:
            account = principal.key if operation in REVOCATION_OPERATIONS else principal.account
            _require(self._requests[principal.role].take(account))

    def check_body(self, principal: Principal, size_bytes: int) -> None:
        """Somebody known sent a body; a large one takes as long as many requests. Raises TooManyRequestsError."""
        if self._requests and size_bytes >= BODY_BYTES_PER_REQUEST:
            limiter = self._requests[principal.role]
            _require(limiter.take(principal.account, cost=size_bytes // BODY_BYTES_PER_REQUEST))

    def auth_failure_delay_s(self, address: str) -> float:
        """An address showed a credential that is worth nothing; how long the answer waits."""
        return min(
            MAX_AUTH_FAILURE_DELAY_S,
            self._refusals.take(normalize_address(address), MAX_AUTH_FAILURE_DELAY_S),
        )

    def check_contract_signature(self, account: str, anonymous_address: str | None = None) -> None:
        """Somebody sends a signature that only the chain can judge. Raises TooManyRequestsError."""
        _require(self._contract_signatures.take(account))
        if anonymous_address is not None:
            _require(self._signatures_per_address.take(anonymous_address))
            _require(self._anonymous_signatures.take(_ALL))


def _by_role(rate: Rate) -> dict[Role, RateLimiter]:
    privileged = _build_limiter(Rate(rate.amount * PRIVILEGED_RATE_FACTOR, rate.window_s))
    return dict.fromkeys(ROLES, _build_limiter(rate)) | {"admin": privileged, "coordinator": privileged}


def _build_limiter(rate: Rate) -> RateLimiter:
    return RateLimiter(rate.amount, rate.window_s / rate.amount)


def _require(wait_s: float) -> None:
    if wait_s > 0:
        raise TooManyRequestsError("too many requests; wait before the next one", math.ceil(wait_s))
