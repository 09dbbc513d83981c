"""Patience with what does not answer for a moment: it is asked again, after pauses that grow."""

import time
from collections.abc import Callable
from typing import TypeVar

FIRST_PAUSE_S = 0.25
LONGEST_PAUSE_S = 5.0

Answer = TypeVar("Answer")


def call_with_retry(ask: Callable[[], Answer], passing: type[Exception], patience_s: float) -> Answer:
    """What ``ask`` returns, once it does.

    An error of the kind ``passing`` means to ask again, until ``patience_s`` are over; then it is raised, as
    any other error is at once.
    """
    give_up_s = time.monotonic() + patience_s
    pause_s = FIRST_PAUSE_S
    while True:
        try:
            return ask()
        except passing:
            if time.monotonic() + pause_s > give_up_s:
                raise
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
