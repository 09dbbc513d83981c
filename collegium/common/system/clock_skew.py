"""Limits on the clock skew between machines, and the message that reports it."""

import socket

CLOCK_SKEW_WARNING_S = 30
"""Larger skew is reported in the log and by ``doctor``."""
MAX_CLOCK_SKEW_S = 300
"""The largest skew with which everything still works."""


def describe_clock_skew(other: str, ahead_s: float, own: str | None = None) -> str:
    """Return a message that states the skew between two clocks and how to fix it.

    Args:
        other: Name of the machine that is compared against.
        ahead_s: Seconds by which ``own`` is ahead of ``other``; negative if it is behind.
        own: Name of the machine whose clock is described; defaults to this host's name.
    """
    how = "ahead of" if ahead_s > 0 else "behind"
    return (
        f"the clock of {own or socket.gethostname()} is {abs(ahead_s):.0f} s {how} that of {other}; "
        "synchronize the wrong one with NTP (`timedatectl set-ntp true`)"
    )
