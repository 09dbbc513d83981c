"""Waits that are kept by the machine's clock, which somebody may set."""

_SMALL_STEP_S = 60


def is_over(wait_s: float, began_unix_s: float, now_unix_s: float) -> bool:
    """Whether a wait is over; also where the clock was set back far: nobody waits until it has caught up."""
    return not -_SMALL_STEP_S <= now_unix_s - began_unix_s < wait_s
