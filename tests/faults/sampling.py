"""The share of a sweep that one run tries. The sweeps have hundreds of cases, and each plays a round."""

import os
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import TypeVar

from tests.faults.hub import PHASES

_T = TypeVar("_T")
STRIDE = 11


def sample_cases(count: int) -> range:
    """Return a sample of the numbers 1 to `count`, starting later each week; with `DEEP=1`, all of them."""
    if os.environ.get("COLLEGIUM_DEEP") == "1":
        return range(1, count + 1)
    return range(1 + _count_weeks() % min(STRIDE, count), count + 1, STRIDE)


def sample_variants(variants: Sequence[_T], phase: str) -> Sequence[_T]:
    """Return one variant of a fault: the next for each phase and each week. With `DEEP=1`, all of them.

    There are more phases than variants, so a run tries every phase and every variant.
    """
    assert len(variants) <= len(PHASES)
    if os.environ.get("COLLEGIUM_DEEP") == "1":
        return variants
    return [variants[(_count_weeks() + PHASES.index(phase)) % len(variants)]]


def _count_weeks() -> int:
    """CI runs these tests weekly, so this reaches every case in turn."""
    return datetime.now(UTC).toordinal() // 7
