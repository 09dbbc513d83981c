"""Waits that are kept by the machine's clock, which somebody may set."""

_MAX_BACKWARD_STEP_S = 60


def has_elapsed(wait_s: float, started_unix_s: float, now_unix_s: float) -> bool:
    """Whether a wait is over; also where the clock was set back far: nobody waits until it has caught up."""
    return not -_MAX_BACKWARD_STEP_S <= now_unix_s - started_unix_s < wait_s
