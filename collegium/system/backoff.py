"""Pauses that grow with every failure, so that what fails under load is not asked to death."""

from collections import Counter
from collections.abc import Hashable
from typing import Generic, TypeVar

from collegium.system.clock import Clock
from collegium.system.waits import has_elapsed

FIRST_PAUSE_S = 5.0
LONGEST_PAUSE_S = 60.0
FORGOTTEN_AFTER_S = 600.0
"""What has worked for so long since its last failure begins with the first pause again."""

Key = TypeVar("Key", bound=Hashable)


class Backoff(Generic[Key]):
    """Counts failures by key; after each the pause doubles."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._failures: Counter[Key] = Counter()
        self._pauses: dict[Key, tuple[float, float]] = {}
        """When each began, and how many seconds it lasts."""

    def count(self, key: Key, max_s: float = LONGEST_PAUSE_S) -> None:
        """Take note of a failure, which begins a pause of at most ``max_s``."""
        now_unix_s = self._clock.now_unix_s()
        if now_unix_s > sum(self._pauses.get(key, (now_unix_s,))) + FORGOTTEN_AFTER_S:
            del self._failures[key]
        # Not the power first: for what fails for a day it has no place in a float.
        pause_s = min(max_s, LONGEST_PAUSE_S, FIRST_PAUSE_S * 2 ** min(self._failures[key], 10))
        self._failures[key] += 1
        self._pauses[key] = now_unix_s, pause_s

    def is_over(self, key: Key) -> bool:
        """Whether the last failure, if there was one, is long enough ago."""
        began_unix_s, pause_s = self._pauses.get(key, (0.0, 0.0))
        return has_elapsed(pause_s, began_unix_s, self._clock.now_unix_s())
