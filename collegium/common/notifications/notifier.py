"""Sends each current notice once to each destination."""

import logging
import time
from collections.abc import Callable, Sequence

from sqlalchemy import delete, select

from collegium.common.database.unit_of_work import Database
from collegium.common.notifications.destinations import Destination, NotifyError, load_destinations
from collegium.common.notifications.notices import Notice
from collegium.common.notifications.tables import SentNotice
from collegium.common.system.retry import backoff_delay_s
from collegium.common.web.rate_limiter import RateLimiter
from contracts.digests import sha256_digest
from contracts.protocol.terms import DAY_S

INTERVAL_S = 15
"""Interval between checks for notices."""
MAX_NOTICES = 50
"""Per message. The others go into the next one."""
MESSAGE_BURST, MESSAGE_INTERVAL_S = 10, 300
"""Per destination, because another party can invent any number of offers and waits."""
MAX_RETRY_DELAY_S = 900
KEPT_DAYS = 30
"""Retention time of a sent notice after it has ceased to apply."""

logger = logging.getLogger(__name__)


class Notifier:
    """Compares the notices that apply now with those that were sent, and sends the rest in one message.

    Nothing is queued: a notice is retried for as long as it applies. It is repeated only if the process dies
    before it has recorded the message.

    Args:
        urls: The setting `notify`.
        sender: This party, for the messages' titles, such as "hospital north".
        database: Holds the table of sent notices.
        now_unix_s: The clock.

    Attributes:
        failures: The consecutive failures of each destination whose last message failed, by its name.

    Raises:
        InvalidSettingsError: Apprise cannot use one of the URLs.
    """

    def __init__(
        self,
        urls: Sequence[str],
        sender: str,
        database: Database,
        now_unix_s: Callable[[], float] = time.time,
    ) -> None:
        self._destinations = load_destinations(urls)
        self._sender, self._database, self._now_unix_s = sender, database, now_unix_s
        self._limiter = RateLimiter(MESSAGE_BURST, MESSAGE_INTERVAL_S, now_s=now_unix_s)
        self._retry_unix_s: dict[str, float] = {}
        self._unrecorded: set[str] = set()
        self.failures: dict[str, int] = {}

    def run_once(self, notices: Sequence[Notice]) -> None:
        """Send those of the current notices that a destination has not got yet. Blocks while it sends."""
        with self._database.read() as unit:
            days = {row.digest: row.day for row in unit.scalars(select(SentNotice))}
        for destination in self._destinations:
            current = {sha256_digest(f"{destination.url} {each.key}".encode()): each for each in notices}
            sent = days.keys() | self._unrecorded
            new = {digest: each for digest, each in current.items() if digest not in sent}
            if not new:
                self.failures.pop(destination.name, None)
            elif self._send(destination, list(new.values())[:MAX_NOTICES]):
                self._unrecorded.update(list(new)[:MAX_NOTICES])
            today = int(self._now_unix_s()) // DAY_S
            self._record({digest for digest in current if days.get(digest, today) != today}, today)

    def _send(self, destination: Destination, notices: Sequence[Notice]) -> bool:
        name, now_unix_s = destination.name, self._now_unix_s()
        if name in self.failures:
            # The second limit matters if the clock is set back.
            if 0 < self._retry_unix_s[name] - now_unix_s <= MAX_RETRY_DELAY_S:
                return False
        elif self._limiter.take(name) > 0:
            return False
        subject = notices[0].text if len(notices) == 1 else f"{len(notices)} notices"
        try:
            destination.send(
                f"Collegium, {self._sender}: {subject}", "\n".join(each.text for each in notices)
            )
        except NotifyError as error:
            self.failures[name] = self.failures.get(name, 0) + 1
            delay_s = backoff_delay_s(self.failures[name], INTERVAL_S, MAX_RETRY_DELAY_S)
            self._retry_unix_s[name] = now_unix_s + delay_s
            logger.warning("a notification failed, and is retried in %.0f s: %s", delay_s, error)
            return False
        self.failures.pop(name, None)
        return True

    def _record(self, still_current: set[str], today: int) -> None:
        if digests := still_current | self._unrecorded:
            with self._database.write() as unit:
                for digest in digests:
                    unit.merge(SentNotice(digest, today))
                unit.flush()
                unit.execute(delete(SentNotice).where(SentNotice.day < today - KEPT_DAYS))
            self._unrecorded.clear()
