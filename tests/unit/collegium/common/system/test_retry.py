"""Tests for retries: exponential backoff, its cap and its reset."""

import pytest

from collegium.common.system.retry import (
    BACKOFF_RESET_S,
    INITIAL_BACKOFF_S,
    MAX_BACKOFF_S,
    Backoff,
    call_with_retry,
)
from tests.support.memory_consortium import SimClock


def next_delay_s(backoff: Backoff[str], clock: SimClock) -> float:
    """Record one more failure and return the resulting delay."""
    backoff.record_failure("it")
    began_unix_s = clock.now_unix_s()
    while not backoff.is_ready("it"):
        clock.sleep(0.5)
    return clock.now_unix_s() - began_unix_s


def test_persistent_failure_is_retried_every_minute() -> None:
    clock = SimClock()
    backoff = Backoff[str](clock)
    delays_s = [next_delay_s(backoff, clock) for _ in range(1_100)]
    assert delays_s[:2] == [INITIAL_BACKOFF_S, 2 * INITIAL_BACKOFF_S]
    assert set(delays_s[10:]) == {MAX_BACKOFF_S}


def test_backoff_resets_after_a_long_time_without_failures() -> None:
    clock = SimClock()
    backoff = Backoff[str](clock)
    assert [next_delay_s(backoff, clock) for _ in range(9)][-1] == MAX_BACKOFF_S
    clock.sleep(BACKOFF_RESET_S + 1)
    assert next_delay_s(backoff, clock) == INITIAL_BACKOFF_S


def test_call_with_retry_doubles_the_delay_up_to_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    delays_s: list[float] = []
    monkeypatch.setattr("time.sleep", delays_s.append)

    def operation() -> str:
        if len(delays_s) < 7:
            raise ConnectionError
        return "done"

    assert call_with_retry(operation, ConnectionError, timeout_s=60) == "done"
    assert delays_s == [0.25, 0.5, 1, 2, 4, 5, 5]


@pytest.mark.parametrize(("error", "timeout_s"), [(ConnectionError, 0), (KeyError, 60)])
def test_call_with_retry_raises_after_the_timeout_or_for_other_errors(
    error: type[Exception], timeout_s: float
) -> None:
    calls: list[None] = []

    def operation() -> None:
        calls.append(None)
        raise error

    with pytest.raises(error):
        call_with_retry(operation, ConnectionError, timeout_s)
    assert len(calls) == 1
