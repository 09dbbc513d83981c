"""Retries of a node's background work."""

import logging
from collections import Counter
from collections.abc import Callable

from collegium.client.errors import HubError
from collegium.system.clock import Clock
from collegium.system.retry import backoff_delay_s
from contracts.errors import ProtocolError
from contracts.sanitize import sanitize_excerpt
from tier_global.errors import InnerJobError, TierGlobalError

EXPECTED_ERRORS = (HubError, TierGlobalError, ProtocolError, OSError)

log = logging.getLogger("collegium.node")


def describe_error(error: Exception) -> str:
    """Return an error's text for the node's own log."""
    return sanitize_excerpt(error.detail if isinstance(error, InnerJobError) else str(error))


class Retries:
    """Runs pieces of work, each with an exponential backoff of its own.

    Args:
        clock: The time source.
        first_backoff_s: The delay after a first failure.
        max_backoff_s: The longest delay.
    """

    def __init__(self, clock: Clock, first_backoff_s: float, max_backoff_s: float) -> None:
        self._clock, self._backoff_s = clock, (first_backoff_s, max_backoff_s)
        self._failures = Counter[str]()
        self._retry_at_s: dict[str, float] = {}

    def attempt(self, what: str, work: Callable[[], object]) -> bool:
        """Run `work` unless it is backing off, and return whether it succeeded. Logs `EXPECTED_ERRORS`.

        Args:
            what: Identifies the work, and completes "could not" in the log.
            work: The function to call.
        """
        if what in self._failures and self._clock.monotonic_s() < self._retry_at_s[what]:
            return False
        try:
            work()
        except EXPECTED_ERRORS as error:
            log.warning("could not %s: %s", what, describe_error(error))
            self._failures[what] += 1
            backoff_s = backoff_delay_s(self._failures[what], *self._backoff_s)
            self._retry_at_s[what] = self._clock.monotonic_s() + backoff_s
            return False
        del self._failures[what]
        return True
