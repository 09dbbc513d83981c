"""Pauses after failures: they grow to a limit, however long something fails, and are forgotten."""

from collegium.system.retry import BACKOFF_RESET_S, INITIAL_BACKOFF_S, MAX_BACKOFF_S, Backoff
from tests.support.global_sim import SimClock


def pause_s(backoff: Backoff[str], clock: SimClock) -> float:
    """How long one more failure has to be waited for."""
    backoff.record_failure("it")
    began_unix_s = clock.now_unix_s()
    while not backoff.is_ready("it"):
        clock.sleep(0.5)
    return clock.now_unix_s() - began_unix_s


def test_what_fails_for_days_is_tried_again_every_minute() -> None:
    clock = SimClock()
    backoff = Backoff[str](clock)
    pauses_s = [pause_s(backoff, clock) for _ in range(1_100)]
    assert pauses_s[:2] == [INITIAL_BACKOFF_S, 2 * INITIAL_BACKOFF_S]
    assert set(pauses_s[10:]) == {MAX_BACKOFF_S}


def test_what_has_worked_for_long_is_tried_again_soon() -> None:
    clock = SimClock()
    backoff = Backoff[str](clock)
    assert [pause_s(backoff, clock) for _ in range(9)][-1] == MAX_BACKOFF_S
    clock.sleep(BACKOFF_RESET_S + 1)
    assert pause_s(backoff, clock) == INITIAL_BACKOFF_S
