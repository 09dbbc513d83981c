"""Daily quotas on changes and uploads, per UTC day.

All tokens of an operator count against its node, and otherwise only admins can create tokens. Creating more
tokens therefore does not raise a quota.
"""

from collections.abc import Mapping

from sqlalchemy.orm import Session

from collegium.common.web.errors import TooManyRequestsError
from contracts.protocol.terms import DAY_S
from orchestrator.audit.tables import UsageRow
from orchestrator.database import Repository

MAX_CHANGES: Mapping[str, int] = {
    "operator": 12_000,
    "auditor": 1_000,
    "admin": 100_000,
    "coordinator": 1_000_000,
}
"""Changes per day, by role. Each adds a row to the audit log.

A node's status reports, at most one every 10 s, can use 8,640 of its operators' changes.
"""


class UsageRepository(Repository):
    """Reads usage rows, once per account and transaction."""

    def __init__(self, session: Session) -> None:
        super().__init__(session)
        self._rows: dict[str, UsageRow] = {}

    def today(self, account: str, now_unix_s: int) -> UsageRow:
        """Return an account's quota counters for the current UTC day, creating or resetting them if needed.

        In a write transaction, changes to the returned row are saved.
        """
        day = now_unix_s // DAY_S
        row = self._rows.get(account) or self._session.get(UsageRow, account) or UsageRow(account=account)
        if row.day != day:
            row.day, row.changes, row.stored_bytes = day, 0, 0
        self._session.add(self._rows.setdefault(account, row))
        return row


def require_within_quota(used: int, limit: int | None, what: str, now_unix_s: int) -> None:
    """Raise `TooManyRequestsError` if a daily quota is exceeded.

    Args:
        used: Today's usage, including the current request.
        limit: The quota; None for no limit.
        what: Description for the error message, with `{}` for the limit.
        now_unix_s: Current time, for `Retry-After`.
    """
    if limit is not None and used > limit:
        message = f"you may {what.format(f'{limit:,}')} in a day"
        raise TooManyRequestsError(message, DAY_S - now_unix_s % DAY_S, code="daily_limit")


def require_change_quota(changes: int, role: str, now_unix_s: int) -> None:
    """Raise `TooManyRequestsError` if a caller made more changes on the hub today than its role allows.

    Args:
        changes: Today's changes, including the current one.
        role: The caller's role.
        now_unix_s: Current time, for `Retry-After`.
    """
    require_within_quota(changes, MAX_CHANGES.get(role), "change {} things", now_unix_s)
