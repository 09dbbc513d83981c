"""Sends the hub's notices on a background thread, so that a slow mail server never delays chain work."""

from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor

from sqlalchemy import delete

from collegium.common.notifications.notifier import INTERVAL_S, Notifier
from collegium.common.system.clock import has_elapsed
from orchestrator.common.clock import WallClock
from orchestrator.database import Database
from orchestrator.database.tables import WarningRecord, load_warnings
from orchestrator.reports.consortium import ConsortiumView
from orchestrator.reports.notices import list_notices

_SUBJECT = "notifications"
_WARNING = "notifications cannot be sent; run `collegium hub doctor --notify`"


class HubNotifications:
    """The worker's notifier. A destination that fails raises a warning.

    Args:
        urls: The setting `notify`.
        database: Holds the hub's state and the sent notices.
        clock: Time source.
        public_url: The hub's URL, for links to the dashboard.
        stuck_after_s: The age at which a wait is reported.

    Raises:
        InvalidSettingsError: Apprise cannot use one of the URLs.
    """

    def __init__(
        self, urls: Sequence[str], database: Database, clock: WallClock, public_url: str, stuck_after_s: int
    ) -> None:
        self._notifier = Notifier(urls, "hub", database, clock.now_unix_s)
        self._database, self._clock, self._is_enabled = database, clock, bool(urls)
        self._public_url, self._stuck_after_s = public_url, stuck_after_s
        self._thread = ThreadPoolExecutor(1, "notifications")
        self._current_run: Future[None] | None = None
        self._started_unix_s = 0

    def run_once(self) -> None:
        """Start `send_due` in the background if it is time. Re-raises what the previous run raised."""
        last, now_unix_s = self._current_run, self._clock.now_unix_s()
        # Without destinations, one run clears a warning about earlier ones.
        is_due = self._is_enabled and has_elapsed(INTERVAL_S, self._started_unix_s, now_unix_s)
        if last is None or (last.done() and is_due):
            self._started_unix_s, self._current_run = now_unix_s, self._thread.submit(self.send_due)
            if last is not None:
                last.result()

    def send_due(self) -> None:
        """Send the notices that have not been sent yet, and set or clear the warning."""
        with self._database.read() as unit:
            consortium, has_warning = ConsortiumView(unit, self._clock), _SUBJECT in load_warnings(unit)
            notices = (
                list_notices(consortium, self._public_url, self._stuck_after_s) if self._is_enabled else []
            )
        self._notifier.run_once(notices)
        if has_warning != bool(self._notifier.failures):
            with self._database.write() as unit:
                unit.execute(delete(WarningRecord).filter_by(subject=_SUBJECT))
                unit.add_all([] if has_warning else [WarningRecord(_SUBJECT, _WARNING)])

    def close(self) -> None:
        """Wait for a message that is being sent, so that it is recorded."""
        self._thread.shutdown()
