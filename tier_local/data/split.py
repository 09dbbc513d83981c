"""Deterministic train/held-out split that holds out about 10% of the records.

A record's hash decides its side, independently of file order and other records. Two rules take precedence:
near-duplicates stay together, in the training set if any of them belongs there; and a stratum with at least
two distinct records has some on both sides. Adding a record can therefore move a held-out record into the
training set.

If the records name their patients, the patient's hash decides instead, and no patient is on both sides.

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
    """The assignment of records to the training and held-out sets.

    Attributes:
        is_held_out: Whether each record is held out, bool `(N,)`.
        kept_in_training: Records that are not held out only because a near-duplicate is in the training set.
        possible_leaks: Held-out records that are near-duplicates of training records if the dataset's common
            prefix counts as content and not as an instruction.
        shared_between_patients: Held-out records that are near-duplicates of other patients' training data.
    """

    is_held_out: NDArray[np.bool_]
    kept_in_training: int = 0
    possible_leaks: int = 0
    shared_between_patients: int = 0


def split_records(texts: Sequence[str], strata_N: NDArray[np.int64]) -> Split:
    """Assign about 10% of the records to the held-out set, deterministically by a hash of their text.

    Near-duplicates stay on the same side. A stratum that would lie on one side only has one cluster of
    near-duplicates moved to the other, if it has at least two.

    Args:
        texts: The text of each record.
        strata_N: The index of each record's stratum, a subset that is evaluated separately, such as a label.
    """
    # Ignore case and whitespace.
    texts = [" ".join(text.casefold().split()) for text in texts]
    hash_N = np.array([_hash_to_unit_interval(text) for text in texts])
    groups, group_N = np.unique(group_near_duplicates(texts), return_inverse=True)
    highest = np.zeros(len(groups))
    np.maximum.at(highest, group_N, hash_N)
    is_kept_N = (hash_N < _HELD_OUT_FRACTION) & (highest[group_N] >= _HELD_OUT_FRACTION)
    is_held_out_N = _hold_out_groups(highest, group_N, strata_N)
    with_prefix_N = group_including_prefix(texts)
    leaks = 0 if with_prefix_N is None else _count_shared(with_prefix_N, is_held_out_N)
    return Split(
        is_held_out_N, kept_in_training=int((is_kept_N & ~is_held_out_N).sum()), possible_leaks=leaks
    )


def split_patients(patients: Sequence[str], texts: Sequence[str], strata_N: NDArray[np.int64]) -> Split:
    """Hold out all records of about 10% of the patients, deterministically by a hash of their identifiers.

    Near-duplicates are only counted. Keeping them together too could chain all patients into one group.

    Args:
        patients: The patient of each record.
        texts: The text of each record.
        strata_N: The index of each record's stratum.
    """
    hashes, group_N = np.unique([_hash_to_unit_interval(each) for each in patients], return_inverse=True)
    is_held_out_N = _hold_out_groups(hashes, group_N, strata_N)
    cluster_N = group_near_duplicates([" ".join(text.casefold().split()) for text in texts])
    return Split(is_held_out_N, shared_between_patients=_count_shared(cluster_N, is_held_out_N))


def split_independently(units: Sequence[str]) -> Split:
    """Hold out about 10% by each record's patient or text alone, so that no patient can move another."""
    hashes_N = np.array([_hash_to_unit_interval(each) for each in units])
    return Split(hashes_N < _HELD_OUT_FRACTION)


def _hold_out_groups(
    hashes: NDArray[np.float64], group_N: NDArray[np.int64], strata_N: NDArray[np.int64]
) -> NDArray[np.bool_]:
    """Hold out the groups with a low hash, and move one for each stratum that is on one side only."""
    is_held_out = hashes < _HELD_OUT_FRACTION
    for stratum in np.unique(strata_N):
        members = np.unique(group_N[strata_N == stratum])
        if len(members) > 1 and not is_held_out[members].any():
            is_held_out[members[hashes[members].argmin()]] = True
        elif len(members) > 1 and is_held_out[members].all():
            is_held_out[members[hashes[members].argmax()]] = False
    return is_held_out[group_N]


def _count_shared(cluster_N: NDArray[np.int64], is_held_out_N: NDArray[np.bool_]) -> int:
    """Count the held-out records whose cluster also has a training record."""
    return int(np.isin(cluster_N[is_held_out_N], cluster_N[~is_held_out_N]).sum())


def _hash_to_unit_interval(text: str) -> float:
    return int.from_bytes(sha256(text.encode(errors="surrogatepass")).digest()[:8]) / 2**64
