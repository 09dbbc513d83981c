"""Several RPC endpoints of one chain: one that fails, or is found out, is asked last."""

import math
import time
from collections.abc import Iterable, Sequence

_AVOIDED_S = 30.0
"""How long an endpoint that did not answer is asked only after the others."""
_ORDINALS = ("first", "second", "third", "fourth")


class Endpoints:
    """Addresses of one chain's nodes, in the order in which they are asked.

    They are named by their place, because an address may hold a password.
    """

    def __init__(self, urls: Sequence[str]) -> None:
        self.urls = tuple(urls)
        self.names = tuple(f"{ordinal} RPC endpoint" for ordinal in _ORDINALS[: len(self.urls)])
        self._faulty: frozenset[str] = frozenset()
        self._failed_until_s: dict[int, float] = {}

    def avoid(self, names: Iterable[str]) -> None:
        """Ask these only when no other answers."""
        self._faulty = frozenset(names)

    def failed(self, place: int) -> None:
        """Note that one did not answer."""
        self._failed_until_s[place] = time.monotonic() + _AVOIDED_S

    def in_order(self) -> list[int]:
        """Places of the endpoints, the best first."""

        def rank(place: int) -> tuple[bool, bool, int]:
            return self.names[place] in self._faulty, self.has_failed(place), place

        return sorted(range(len(self.urls)), key=rank)

    def has_failed(self, place: int) -> bool:
        """Whether one did not answer a moment ago."""
        return self._failed_until_s.get(place, -math.inf) > time.monotonic()
