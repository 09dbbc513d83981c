"""A run's messages are handled in order, runs do not wait for each other, and a flood is limited."""

import threading
from functools import partial

from tests.support.waiting import DEADLINE_S, until
from tier_global.flower.patches.run_queues import MAX_ACCEPTED_MESSAGES, MAX_CONCURRENT_MESSAGES, RunQueues


def test_a_blocked_or_failed_message_holds_up_only_its_own_run() -> None:
    queues, release, handled = RunQueues(), threading.Event(), list[str]()
    queues.submit(1, lambda: release.wait(DEADLINE_S))
    queues.submit(1, partial(handled.append, "1a"))
    queues.submit(1, partial(handled.append, "1b"))
    queues.submit(2, lambda: 1 / 0)
    queues.submit(2, partial(handled.append, "2a"))

    until(lambda: handled == ["2a"])
    release.set()
    until(lambda: handled == ["2a", "1a", "1b"])


def test_a_flood_of_runs_is_limited() -> None:
    queues, release, started, accepted = RunQueues(), threading.Event(), list[int](), list[int]()

    def handle(run: int) -> None:
        started.append(run)
        release.wait(DEADLINE_S)

    def flood() -> None:
        for run in range(2 * MAX_ACCEPTED_MESSAGES):
            queues.submit(run, partial(handle, run))
            accepted.append(run)

    (hub := threading.Thread(target=flood, daemon=True)).start()

    until(lambda: len(accepted) >= MAX_ACCEPTED_MESSAGES and len(started) >= MAX_CONCURRENT_MESSAGES)
    hub.join(0.1)
    assert (len(accepted), len(started)) == (MAX_ACCEPTED_MESSAGES, MAX_CONCURRENT_MESSAGES)
    release.set()
    until(lambda: len(started) == 2 * MAX_ACCEPTED_MESSAGES)
