"""Clocks of two machines differ: by how much they may, and words for who is off."""

import socket

CLOCK_SKEW_WARNING_S = 30
"""A greater difference is named in the log, and by ``doctor``."""
MAX_CLOCK_SKEW_S = 300
"""Up to this difference everything works."""


def describe_clock_skew(other: str, ahead_s: float, own: str | None = None) -> str:
    """That the clock of ``own`` (None: this machine) is so far ahead of ``other``'s, and the remedy."""
    how = "ahead of" if ahead_s > 0 else "behind"
    return (
        f"the clock of {own or socket.gethostname()} is {abs(ahead_s):.0f} s {how} that of {other}; "
        "set the wrong one by NTP (`timedatectl set-ntp true`)"
    )
