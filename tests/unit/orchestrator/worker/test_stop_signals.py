"""The worker stops on a signal, whatever its main thread is doing."""

import os
import signal
import threading
from collections.abc import Iterator

import pytest

from orchestrator.worker.loop import set_event_on_signals

DEADLINE_S = 20.0


@pytest.fixture
def restore_signal_handler() -> Iterator[None]:
    before = signal.getsignal(signal.SIGUSR1)
    yield
    signal.signal(signal.SIGUSR1, before)


@pytest.mark.usefixtures("restore_signal_handler")
@pytest.mark.timeout(2 * DEADLINE_S)
def test_signal_during_the_stop_wait_does_not_deadlock() -> None:
    stop = threading.Event()
    set_event_on_signals(stop, [signal.SIGUSR1])
    # ``stop.wait()`` holds this lock briefly before and after it blocks.
    with stop._cond:  # type: ignore[attr-defined]
        os.kill(os.getpid(), signal.SIGUSR1)
    assert stop.wait(DEADLINE_S)
