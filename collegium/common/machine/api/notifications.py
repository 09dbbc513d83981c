"""Sends a hospital's or a node's notices from a thread of its API."""

import logging
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NoReturn

from collegium.common.cli.output import CommandError
from collegium.common.machine.api.store import ApiStore
from collegium.common.machine.errors import translate_errors
from collegium.common.notifications.notices import list_task_notices
from collegium.common.notifications.notifier import INTERVAL_S, Notifier
from collegium.common.web.errors import ApiError
from contracts.api.lifecycle import TaskStatus
from contracts.sanitize import sanitize_excerpt

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class NotifySettings:
    """A machine's settings `notify` and `notify_after_minutes`, and its name in messages."""

    sender: str
    urls: Sequence[str] = field(repr=False)
    after_minutes: int


def start_notifier(
    settings: NotifySettings, store: ApiStore, read_tasks: Callable[[], Sequence[TaskStatus]]
) -> Notifier:
    """Send notices until this process exits. Call it inside the sandbox, which misses earlier threads.

    Raises:
        InvalidSettingsError: Apprise cannot use one of the URLs.
    """
    notifier = Notifier(settings.urls, settings.sender, store.database)

    def repeat() -> NoReturn:
        logged = None
        while True:
            try:
                with translate_errors():
                    notifier.run_once(
                        list_task_notices(read_tasks(), time.time(), 60 * settings.after_minutes)
                    )
                logged = None
            except (CommandError, ApiError) as error:
                if logged != (reason := sanitize_excerpt(str(error))):
                    logger.warning("cannot look for notices: %s", logged := reason)
            except Exception:
                # Ending the thread would silently end all notifications.
                logger.exception("cannot look for notices")
            time.sleep(INTERVAL_S)

    if settings.urls:
        threading.Thread(target=repeat, name="notifications", daemon=True).start()
    return notifier
