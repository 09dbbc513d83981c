"""Polls for an in-process condition, with a deadline."""

import threading
import time
from collections.abc import Callable

DEADLINE_S = 60.0
_POLL_INTERVAL_S = 0.001


def until(holds: Callable[[], bool], timeout_s: float = DEADLINE_S) -> None:
    """Wait until the condition holds; fail at the deadline."""
    give_up_s = time.monotonic() + timeout_s
    sleeper = threading.Event()
    while not holds():
        assert time.monotonic() < give_up_s, "it never held"
        sleeper.wait(_POLL_INTERVAL_S)
