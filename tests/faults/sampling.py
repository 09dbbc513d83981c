"""The share of a sweep that one run tries. The sweeps have hundreds of cases, and each plays a round."""

import os
from datetime import UTC, datetime

STRIDE = 5
"""Coprime with the length of `ROTATION`, so that CI reaches every case in turn."""


def sample_cases(count: int) -> range:
    """Return every fifth of the numbers 1 to `count`, starting later each day; with `DEEP=1`, all of them."""
    if os.environ.get("COLLEGIUM_DEEP") == "1":
        return range(1, count + 1)
    return range(1 + datetime.now(UTC).toordinal() % min(STRIDE, count), count + 1, STRIDE)
