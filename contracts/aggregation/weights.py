"""Weights from sizes that members state themselves, for networks and for the hospitals in a network.

Nobody can check a stated size, so weights are capped relative to each other (compare arXiv:2004.04986). All
arithmetic is in integers.
"""

import math
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from statistics import median_low

MAX_MEDIAN_RATIO = 2
MIN_SITE_CAP = 25
"""The `min_cap` for hospitals, in records, so that five patients are not half of a two-hospital network."""
MAX_SIZE = 1 << 32
_FRACTION_BITS = 8


def cap_weights(sizes: Sequence[int], min_cap: int = 1) -> list[int]:
    """Return each member's weight: its size, but at most a cap that is the same for all.

    The cap is twice the lower median. It is lowered further until any group of fewer than half of the members
    has less than half of the weight, whatever sizes they state. Of two members, it is the smaller size,
    or `min_cap` if that is larger.

    Args:
        sizes: One size per member. 0 stands for a withheld size, which counts as the median of the others.
        min_cap: A small median does not push the cap below this. The limit on a minority still can.

    Example:
        ```python
        assert cap_weights([100, 150, 200, 10_000]) == [100, 150, 200, 300]
        ```
    """
    median = min(median_low([size for size in sizes if size] or [1]), MAX_SIZE)
    filled = [size or median for size in sizes]
    if len(sizes) <= 2:
        return [min(size, max(median, min_cap)) for size in filled]
    descending, minority = sorted(filled, reverse=True), (len(sizes) - 1) // 2

    def is_too_high(cap: int) -> bool:
        weights = [min(size, cap) for size in descending]
        return sum(weights[:minority]) >= sum(weights[minority:])

    # A cap of 1 makes all weights equal, so it is never too high.
    caps = range(1, max(MAX_MEDIAN_RATIO * median, min_cap) + 1)
    cap = caps[bisect_left(caps, True, key=is_too_high) - 1]
    return [min(size, cap) for size in filled]


def compute_network_weights(records: Mapping[str, int]) -> dict[str, int]:
    """Return the weights of a round's accepted proposals: the capped square roots of their networks' sizes.

    A large network also takes more steps, so weights in proportion to size would count it twice.

    Args:
        records: The number of records that each proposal states, by its digest; 0 if it states none.
    """
    roots = [math.isqrt(min(count, MAX_SIZE) << 2 * _FRACTION_BITS) for count in records.values()]
    return dict(zip(records, cap_weights(roots), strict=True))
