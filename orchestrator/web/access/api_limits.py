"""The API's rate limits. Each process enforces its share, so together they never exceed a limit.

Authenticated callers are limited per account and never per address, because hundreds of hospitals may share
one.
"""

import re
from dataclasses import dataclass

from collegium.common.web.rate_limiter import AUTH_FAILURE_INTERVAL_S, AuthFailureLimiter, RateLimiter
from contracts.api.identity import Role
from orchestrator.web.access.permissions import REVOCATION_OPERATIONS
from orchestrator.web.access.principal import ROLES, Principal

PRIVILEGED_RATE_FACTOR = 5
"""Admins and the coordinator act for all networks, and get this multiple of the rate limit."""
_ALL = "all"
_WINDOWS_S = {"second": 1, "minute": 60, "hour": 3600, "day": 86_400}
_RATE = re.compile(r"([1-9][0-9]{0,11})/(second|minute|hour|day)")
ANONYMOUS_SHARES = 20
"""Number of addresses that it takes to exhaust the shared limit for unauthenticated clients."""
BODY_BYTES_PER_REQUEST = 1 << 14
"""Each block of this size in a body counts as one more request, since parsing JSON costs CPU time."""


@dataclass(frozen=True)
class Limits:
    """Rate limits for all API processes together, written like `600/minute`.

    Attributes:
        requests: Limit per account; None for no limit.
        contract_signatures: Limit on ERC-1271 signature checks, each of which is an RPC call.
        auth_failure_interval_s: Delay between responses to an address that keeps failing authentication.
        processes: Number of API processes that share the limits.
    """

    requests: str | None = "6000/minute"
    contract_signatures: str = "600/minute"
    auth_failure_interval_s: float = AUTH_FAILURE_INTERVAL_S
    processes: int = 1

    def __post_init__(self) -> None:
        """Raise `ValueError` if a rate limit is malformed, or too small to divide among the API processes."""
        for limit in (self.requests, self.contract_signatures):
            if limit is not None:
                self.share(limit)

    def share(self, limit: str) -> tuple[int, int]:
        """Return one process's share of a limit such as `600/minute`: requests, and the window in seconds.

        Raises:
            ValueError: The limit is malformed, or leaves less than one request per process.
        """
        if (written := _RATE.fullmatch(limit)) is None:
            raise ValueError(
                f"{limit!r} is not a rate limit; write one like 600/minute, per second, minute, hour or day"
            )
        if (amount := int(written[1])) < self.processes:
            raise ValueError(f"{amount} is less than one for each of {self.processes} processes")
        return amount // self.processes, _WINDOWS_S[written[2]]


class Throttle:
    """Enforces the API's rate limits. Its `check_*` methods raise `TooManyRequestsError`."""

    def __init__(self, limits: Limits) -> None:
        self._requests = {} if limits.requests is None else _by_role(*limits.share(limits.requests))
        amount, window_s = limits.share(limits.contract_signatures)
        self._contract_signatures = _build_limiter(amount, window_s)
        self._anonymous_signatures = _build_limiter(amount, window_s)
        """Shared by all unauthenticated clients, because RPC calls may cost money."""
        self._signatures_per_address = _build_limiter(max(1, amount // ANONYMOUS_SHARES), window_s)
        self._auth_failures = AuthFailureLimiter(limits.auth_failure_interval_s)

    def check_request(self, principal: Principal, operation: str | None = None) -> None:
        """Count a request against the caller's rate limit.

        Revocations count per token instead of per account, so that a thief cannot block them.

        Raises:
            TooManyRequestsError: The rate limit is exceeded.
        """
        if self._requests:
            account = principal.key if operation in REVOCATION_OPERATIONS else principal.account
            self._requests[principal.role].require(account)

    def check_body(self, principal: Principal, size_bytes: int) -> None:
        """Count each 16 KiB of a request body as one more request against the caller's rate limit.

        Raises:
            TooManyRequestsError: The rate limit is exceeded.
        """
        if self._requests and size_bytes >= BODY_BYTES_PER_REQUEST:
            limiter = self._requests[principal.role]
            limiter.require(principal.account, cost=size_bytes // BODY_BYTES_PER_REQUEST)

    def auth_failure_delay_s(self, address: str) -> float:
        """Count a failed authentication from an address, and return how long to delay the response."""
        return self._auth_failures.delay_s(address)

    def check_contract_signature(self, account: str, anonymous_address: str | None = None) -> None:
        """Count an on-chain check of a wallet's signature (ERC-1271) against the rate limits for such checks.

        Args:
            account: The caller's rate limit key.
            anonymous_address: The client's address if it is unauthenticated, which adds stricter limits.

        Raises:
            TooManyRequestsError: A rate limit is exceeded.
        """
        self._contract_signatures.require(account)
        if anonymous_address is not None:
            self._signatures_per_address.require(anonymous_address)
            self._anonymous_signatures.require(_ALL)


def _by_role(amount: int, window_s: int) -> dict[Role, RateLimiter]:
    ordinary = _build_limiter(amount, window_s)
    privileged = _build_limiter(amount * PRIVILEGED_RATE_FACTOR, window_s)
    return dict.fromkeys(ROLES, ordinary) | {"admin": privileged, "coordinator": privileged}


def _build_limiter(amount: int, window_s: int) -> RateLimiter:
    return RateLimiter(amount, window_s / amount)
