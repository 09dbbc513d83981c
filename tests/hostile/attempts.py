"""What attackers tried on a running copy, and whether it was refused."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import httpx


@dataclass(frozen=True)
class Attempt:
    """One try: by whom, of what, and what came of it."""

    attacker: str
    what: str
    refused: bool
    outcome: str


@dataclass
class AttemptLog:
    """All that was tried; several attackers may write at the same time."""

    attempts: list[Attempt] = field(default_factory=list)

    def record(self, attacker: str, what: str, *, refused: bool, outcome: object) -> None:
        """Write down one attempt."""
        self.attempts.append(Attempt(attacker, what, refused, str(outcome)[:200]))

    def record_response(
        self, attacker: str, what: str, response: httpx.Response, *, allowed: bool = False
    ) -> None:
        """Write down a request: what is not allowed must be refused, and nothing may break the hub."""
        refused = response.is_client_error or (allowed and response.is_success)
        self.record(attacker, what, refused=refused, outcome=f"{response.status_code} {response.text}")

    @contextmanager
    def closed_connection_counts_as_refusal(self, attacker: str, what: str) -> Iterator[None]:
        """A connection that the hub closes is a refusal too."""
        try:
            yield
        except httpx.TransportError as error:
            self.record(attacker, what, refused=True, outcome=repr(error))

    @property
    def succeeded(self) -> list[Attempt]:
        """What should have been refused and was not."""
        return [attempt for attempt in self.attempts if not attempt.refused]

    def lines(self) -> list[str]:
        """For users: a line for each attacker."""
        total = Counter(attempt.attacker for attempt in self.attempts)
        refused = Counter(attempt.attacker for attempt in self.attempts if attempt.refused)
        return [
            f"{name:<18} {count:>6} attempts, {refused[name]:>6} refused" for name, count in total.items()
        ]
