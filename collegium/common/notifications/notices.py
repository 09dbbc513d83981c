"""The notices that a party's state calls for, and the settings that say where they go.

A notice consists of fixed sentences, names and times. It never quotes a record, a purpose or an error.
"""

import re
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Annotated

from pydantic import AfterValidator, Field

from contracts.api.lifecycle import TaskStatus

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


def quote_name(name: str) -> str:
    """Quote another party's text, so that no mail or chat client reads markup, a mention or a link in it."""
    return '"' + re.sub(r"[^\w -]", "·", name[:_MAX_NAME_CHARACTERS]) + '"'


def list_task_notices(tasks: Iterable[TaskStatus], now_unix_s: float, stuck_after_s: float) -> list[Notice]:
    """Return a notice wherever it is this party's turn, then one for each wait of `stuck_after_s` or more."""
    turns, stuck = list[Notice](), list[Notice]()
    for task in tasks:
        number = f"Task {task.task or task.spec_digest[:10]}"
        title = f"{number} ({quote_name(task.name)})" if task.name else number
        if turn := _describe_turn(task):
            key = f"{task.task or task.spec_digest} {turn} {task.delivered_unix_s}"
            turns.append(Notice(key, f"{title} {turn}."))
        stuck += _describe_stuck(task, title, now_unix_s, stuck_after_s)
    return turns + stuck


def _describe_turn(task: TaskStatus) -> str | None:
    if task.state == "offered" and task.party != "hub":
        return "asks for counts, and awaits your decision" if task.is_feasibility else "awaits your decision"
    return None if task.delivered_unix_s is None else "has delivered its final model"


def _describe_stuck(
    task: TaskStatus, title: str, now_unix_s: float, stuck_after_s: float
) -> Iterator[Notice]:
    own_decision = (task.party, task.party_name, "decision")
    for wait in task.select_notified_waits():
        is_turn = task.state == "offered" and (wait.party, wait.name, wait.cause) == own_decision
        if wait.is_stuck(now_unix_s, stuck_after_s) and not is_turn:
            shown = wait.model_copy(update={"name": wait.name and quote_name(wait.name)})
            since = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(wait.since_unix_s))
            key = f"{task.task or task.spec_digest} {wait.party} {wait.name} {wait.cause} {wait.since_unix_s}"
            yield Notice(key, f"{title}: {shown.describe()}, since {since}.")
