"""Which records are held out: about a tenth, the same ones each time.

A record's own hash says it, so neither the file's order nor its other records matter. Two things go before:
near copies stay together, in training if one of them belongs there; and a stratum with two unlike records or
more has some on both sides. So a record that is added can bring a held-out one into training.

Shapes: N records.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256

import numpy as np
from numpy.typing import NDArray

from tier_local.data.near_duplicates import group_including_prefix, group_near_duplicates

_HELD_OUT_FRACTION = 0.1


@dataclass(frozen=True, eq=False)
class Split:
    """Whether each record is held out (N), and how many are not only because near copies of them are not."""

    is_held_out: NDArray[np.bool_]
    kept_in_training: int
    possible_leaks: int
    """Held-out records with near copies in training, unless what nearly all begin with is an instruction."""


def split_records(texts: Sequence[str], strata_N: NDArray[np.int64]) -> Split:
    """Part records by what they say and their strata (N)."""
    # Capitals and spaces are no difference.
    texts = [" ".join(text.casefold().split()) for text in texts]
    hash_N = np.array([_hash_to_unit_interval(text) for text in texts])
    groups, group_N = np.unique(group_near_duplicates(texts), return_inverse=True)
    highest = np.zeros(len(groups))
    np.maximum.at(highest, group_N, hash_N)
    is_held_out = highest < _HELD_OUT_FRACTION
    is_kept_N = (hash_N < _HELD_OUT_FRACTION) & ~is_held_out[group_N]
    for stratum in np.unique(strata_N):
        members = np.unique(group_N[strata_N == stratum])
        if len(members) > 1 and not is_held_out[members].any():
            is_held_out[members[highest[members].argmin()]] = True
        elif len(members) > 1 and is_held_out[members].all():
            is_held_out[members[highest[members].argmax()]] = False
    is_held_out_N = is_held_out[group_N]
    with_prefix_N = group_including_prefix(texts)
    leaks = (
        0
        if with_prefix_N is None
        else int(np.isin(with_prefix_N[is_held_out_N], with_prefix_N[~is_held_out_N]).sum())
    )
    return Split(
        is_held_out_N, kept_in_training=int((is_kept_N & ~is_held_out_N).sum()), possible_leaks=leaks
    )


def _hash_to_unit_interval(text: str) -> float:
    return int.from_bytes(sha256(text.encode()).digest()[:8]) / 2**64
