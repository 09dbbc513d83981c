"""The notices that a party's state calls for, and the settings that say where they go.

A notice consists of fixed sentences, names and times. It never quotes a record, a purpose or an error.
"""

import re
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Annotated

from pydantic import AfterValidator, Field

from contracts.api.lifecycle import Party, Wait

DEFAULT_NOTIFY_AFTER_MINUTES = 5
_MAX_NAME_CHARACTERS = 100
_URL = re.compile(r"[A-Za-z][A-Za-z0-9]{1,31}://\S*")


def _check_url(url: str) -> str:
    # Only the syntax, because loading Apprise's services takes a second, and most processes send nothing.
    if not _URL.fullmatch(url):
        raise ValueError("must be an Apprise URL without spaces, such as mailtos://USER:PASSWORD@HOST?to=…")
    return url


NotifyUrls = Annotated[
    tuple[Annotated[str, AfterValidator(_check_url)], ...], Field(max_length=20, repr=False)
]
NotifyAfterMinutes = Annotated[int, Field(ge=0, le=10_080)]


@dataclass(frozen=True)
class Notice:
    """One sentence for people. It is sent once for each `key`."""

    key: str
    text: str


@dataclass(frozen=True)
class TaskNews:
    """The facts about one task that may call for a notice.

    Attributes:
        id: The task's number, or the digest of a spec that has none.
        name: Its name, which another party chose.
        waits: For whom it waits.
        turn: What this party can do now, as a phrase such as "awaits your decision", or None.
        own: This party and its name. A wait for its decision is not reported beside its `turn`.
        turn_unix_s: When the turn began, if it can recur and must then be reported again.
    """

    id: int | str
    name: str | None
    waits: Sequence[Wait]
    turn: str | None = None
    own: tuple[Party, str | None] | None = None
    turn_unix_s: float | None = None


def quote_name(name: str) -> str:
    """Quote another party's text, so that no mail or chat client reads markup, a mention or a link in it."""
    return '"' + re.sub(r"[^A-Za-z0-9 _-]", "·", name[:_MAX_NAME_CHARACTERS]) + '"'


def list_task_notices(tasks: Iterable[TaskNews], now_unix_s: float, stuck_after_s: float) -> list[Notice]:
    """Return a notice for each turn, followed by one for each obstacle that has lasted `stuck_after_s`."""
    turns, stuck = list[Notice](), list[Notice]()
    for task in tasks:
        number = f"Task {task.id}" if isinstance(task.id, int) else f"Task {task.id[:10]}"
        title = f"{number} ({quote_name(task.name)})" if task.name else number
        if task.turn is not None:
            turns.append(Notice(f"{task.id} {task.turn} {task.turn_unix_s}", f"{title} {task.turn}."))
        stuck += _describe_stuck(task, title, now_unix_s, stuck_after_s)
    return turns + stuck


def _describe_stuck(task: TaskNews, title: str, now_unix_s: float, stuck_after_s: float) -> Iterator[Notice]:
    for wait in task.waits:
        is_turn = task.turn is not None and wait.cause == "decision" and (wait.party, wait.name) == task.own
        if wait.is_stuck(now_unix_s, stuck_after_s) and not is_turn:
            shown = wait.model_copy(update={"name": wait.name and quote_name(wait.name)})
            since = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(wait.since_unix_s))
            key = f"{task.id} {wait.party} {wait.name} {wait.cause} {wait.since_unix_s}"
            yield Notice(key, f"{title}: {shown.describe()}, since {since}.")
