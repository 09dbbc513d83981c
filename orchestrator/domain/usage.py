"""How much one caller may change and store in a day of UTC.

An operator's tokens count together, for its node, and nobody else but an admin can make any. So nobody gets
more by making more tokens, and nobody uses up what is another's.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from orchestrator.domain.errors import TooManyRequests

DAY_S = 24 * 3600
MOST_CHANGES: Mapping[str, int] = {
    "operator": 5_000,
    "auditor": 1_000,
    "admin": 100_000,
    "conductor": 1_000_000,
}
"""By role; each change is a row of the audit log, and most are rows elsewhere."""
NEVER_REFUSED = frozenset({"revoke_token", "revoke_current_token", "end_session", "delete_webhook"})
"""What ends something that was counted when it was made. Whoever has a stolen token could keep its owner from
ending it otherwise."""


class DailyLimit(TooManyRequests):
    """The caller has changed or stored as much as it may in a day."""

    code = "daily_limit"


@dataclass(frozen=True)
class Usage:
    """What a caller did in a day."""

    changes: int = 0
    stored_bytes: int = 0


def check_usage(usage: Usage, role: str, now_unix_s: int, *, most_bytes: int | None = None) -> None:
    """Refuse what goes beyond a day's bound. Raises DailyLimit."""
    most = MOST_CHANGES.get(role)
    if most is not None and usage.changes > most:
        raise DailyLimit(f"you may change {most:,} things in a day", DAY_S - now_unix_s % DAY_S)
    if most_bytes is not None and usage.stored_bytes > most_bytes:
        raise DailyLimit(f"you may store {most_bytes:,} bytes in a day", DAY_S - now_unix_s % DAY_S)
