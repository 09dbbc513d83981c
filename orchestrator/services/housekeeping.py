"""Forgets what nobody needs any more, so that tables do not grow for ever.

Kept for good are the audit log, what is on chain, and calls that were put there.
"""

from dataclasses import dataclass

from orchestrator.database import Records
from orchestrator.domain.ports import Clock
from orchestrator.domain.usage import DAY_S

EVENTS_KEPT_S = 90 * DAY_S
"""Followers go on from a number within that time."""
INVITES_KEPT_S = 30 * DAY_S
"""After their end, those that let nobody in."""


@dataclass(frozen=True)
class Housekeeping:
    """For the worker."""

    records: Records
    clock: Clock

    def run_once(self) -> None:
        """Remove what is too old."""
        now_unix_s = self.clock.now_unix_s()
        with self.records.write() as unit:
            unit.stream.remove_before(now_unix_s - EVENTS_KEPT_S)
            unit.flower_runs.remove_before(now_unix_s - EVENTS_KEPT_S)
            unit.enrolments.remove_unused_invites(now_unix_s - INVITES_KEPT_S)
            unit.tokens.remove_expired(now_unix_s)
            unit.sessions.remove_expired(now_unix_s)
            unit.usage.remove_before(now_unix_s // DAY_S)
