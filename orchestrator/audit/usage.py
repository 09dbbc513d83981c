"""How much one caller may change and store in a day of UTC.

An operator's tokens count together, for its node, and nobody else but an admin can make any. So nobody gets
more by making more tokens, and nobody uses up what is another's.
"""

from collections.abc import Mapping

from sqlalchemy.orm import Session

from contracts.protocol.terms import DAY_S
from orchestrator.audit.tables import UsageRow
from orchestrator.common.errors import TooManyRequestsError
from orchestrator.database import Repository

MAX_CHANGES: Mapping[str, int] = {
    "operator": 5_000,
    "auditor": 1_000,
    "admin": 100_000,
    "coordinator": 1_000_000,
}
"""By role; each change is a row of the audit log, and most are rows elsewhere."""


class UsageRepository(Repository):
    """Callers' rows. A unit that many requests share reads and writes each once."""

    def __init__(self, session: Session) -> None:
        super().__init__(session)
        self._rows: dict[str, UsageRow] = {}

    def today(self, account: str, now_unix_s: int) -> UsageRow:
        """What a caller did today so far; a writing unit stores what is added to it."""
        day = now_unix_s // DAY_S
        row = self._rows.get(account) or self._session.get(UsageRow, account) or UsageRow(account=account)
        if row.day != day:
            row.day, row.changes, row.stored_bytes = day, 0, 0
        self._session.add(self._rows.setdefault(account, row))
        return row


def require_within_quota(used: int, limit: int | None, what: str, now_unix_s: int) -> None:
    """Refuse what goes beyond a day's bound; ``what`` has braces for it. Raises TooManyRequestsError."""
    if limit is not None and used > limit:
        message = f"you may {what.format(f'{limit:,}')} in a day"
        raise TooManyRequestsError(message, DAY_S - now_unix_s % DAY_S, code="daily_limit")


def require_change_quota(changes: int, role: str, now_unix_s: int) -> None:
    """The same for a role's changes."""
    require_within_quota(changes, MAX_CHANGES.get(role), "change {} things", now_unix_s)
