"""A log of attack attempts and whether each was refused."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import httpx


@dataclass(frozen=True)
class Attempt:
    """One attack attempt and its outcome."""

    attacker: str
    what: str
    refused: bool
    outcome: str


@dataclass
class AttemptLog:
    """All attempts. Several attackers may append concurrently."""

    attempts: list[Attempt] = field(default_factory=list)

    def record(self, attacker: str, what: str, *, refused: bool, outcome: object) -> None:
        """Record an attempt."""
        self.attempts.append(Attempt(attacker, what, refused, str(outcome)[:200]))

    def record_response(
        self, attacker: str, what: str, response: httpx.Response, *, allowed: bool = False
    ) -> None:
        """Record a request. It counts as refused if it got a 4xx, or was ``allowed`` and succeeded."""
        refused = response.is_client_error or (allowed and response.is_success)
        self.record(attacker, what, refused=refused, outcome=f"{response.status_code} {response.text}")

    @contextmanager
    def closed_connection_counts_as_refusal(self, attacker: str, what: str) -> Iterator[None]:
        """Record a transport error as a refused attempt."""
        try:
            yield
        except httpx.TransportError as error:
            self.record(attacker, what, refused=True, outcome=repr(error))

    @property
    def succeeded(self) -> list[Attempt]:
        """The attempts that should have been refused but were not."""
        return [attempt for attempt in self.attempts if not attempt.refused]

    def lines(self) -> list[str]:
        """Return one summary line per attacker."""
        total = Counter(attempt.attacker for attempt in self.attempts)
        refused = Counter(attempt.attacker for attempt in self.attempts if attempt.refused)
        return [
            f"{name:<18} {count:>6} attempts, {refused[name]:>6} refused" for name, count in total.items()
        ]
