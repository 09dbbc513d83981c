"""Deterministic split into about 10% held-out records, a task's share of test records, and training records.

Held-out records vote and select checkpoints. Test records do neither, so they give an unbiased estimate.

A record's hash decides its part, independently of file order and other records. Two rules take precedence:
near-duplicates stay together, in the training set if any of them belongs there; and a stratum with at least
two distinct records is both trained on and held out. Adding a record can therefore move another.

If the records name their patients, the patient's hash decides instead, and no patient is in two parts.

A larger test share only takes patients from the training set. So the held-out set is the same in all tasks,
and a patient who is tested at one share is not trained on at any larger one.

Shapes: N records.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from hashlib import sha256

import numpy as np
from numpy.typing import NDArray

from contracts.task.data import HELD_OUT_SHARE, TEST_SHARES
from tier_local.learning.data.near_duplicates import NearDuplicates


@dataclass(frozen=True, eq=False)
class Split:
    """The assignment of records to the training, held-out and test sets.

    Attributes:
        is_held_out: Whether each record is held out, bool `(N,)`.
        is_test: Whether it is a test record. One that is neither is trained on.
        kept_in_training: Records that are not held out only because a near-duplicate is in the training set.
        possible_leaks: Held-out records that are near-duplicates of training records if the dataset's common
            prefix counts as content and not as an instruction.
        shared_between_patients: Held-out records that are near-duplicates of other patients' training data.
    """

    is_held_out: NDArray[np.bool_]
    is_test: NDArray[np.bool_]
    kept_in_training: int = 0
    possible_leaks: int = 0
    shared_between_patients: int = 0


def split_records(
    texts: Iterable[str], strata_N: NDArray[np.int64], test_share: float = TEST_SHARES[0]
) -> Split:
    """Assign the records to the three parts, deterministically by a hash of their text.

    Near-duplicates stay together. A stratum that the training or the held-out set would lack has one
    cluster of near-duplicates moved there, if it has at least two.

    Args:
        texts: The text of each record.
        strata_N: The index of each record's stratum, a subset that is evaluated separately, such as a label.
        test_share: The task's `data.test_share`.
    """
    hashes = []

    def hash_texts() -> Iterator[str]:
        for text in map(normalize_text, texts):
            hashes.append(_hash_to_unit_interval(text))
            yield text

    duplicates = NearDuplicates(hash_texts())
    hash_N = np.array(hashes)
    groups, group_N = np.unique(duplicates.group(), return_inverse=True)
    highest = np.zeros(len(groups))
    np.maximum.at(highest, group_N, hash_N)
    is_kept_N = (hash_N < HELD_OUT_SHARE) & (highest[group_N] >= HELD_OUT_SHARE + test_share)
    is_held_out_N, is_test_N = _assign_groups(highest, group_N, strata_N, test_share)
    with_prefix_N = duplicates.group_including_prefix()
    leaks = 0 if with_prefix_N is None else _count_shared(with_prefix_N, is_held_out_N, is_test_N)
    return Split(
        is_held_out_N,
        is_test_N,
        kept_in_training=int((is_kept_N & ~is_held_out_N).sum()),
        possible_leaks=leaks,
    )


def split_patients(
    patients: Sequence[str],
    texts: Iterable[str],
    strata_N: NDArray[np.int64],
    test_share: float = TEST_SHARES[0],
) -> Split:
    """Put all of a patient's records into one part, deterministically by a hash of their identifier.

    Near-duplicates are only counted. Keeping them together too could chain all patients into one group.

    Args:
        patients: The patient of each record.
        texts: The text of each record.
        strata_N: The index of each record's stratum.
        test_share: The task's `data.test_share`.
    """
    hashes, group_N = np.unique([_hash_to_unit_interval(each) for each in patients], return_inverse=True)
    is_held_out_N, is_test_N = _assign_groups(hashes, group_N, strata_N, test_share)
    cluster_N = NearDuplicates(map(normalize_text, texts)).group()
    return Split(
        is_held_out_N, is_test_N, shared_between_patients=_count_shared(cluster_N, is_held_out_N, is_test_N)
    )


def split_independently(units: Iterable[str], test_share: float = TEST_SHARES[0]) -> Split:
    """Split by each record's patient or text alone, so that no patient can move another."""
    hashes_N = np.array([_hash_to_unit_interval(each) for each in units])
    return Split(*_assign_by_hash(hashes_N, test_share))


def normalize_text(text: str) -> str:
    """Return a text as a split compares it, without regard to case and whitespace."""
    return " ".join(text.casefold().split())


def _assign_by_hash(
    hashes: NDArray[np.float64], test_share: float
) -> tuple[NDArray[np.bool_], NDArray[np.bool_]]:
    is_held_out = hashes < HELD_OUT_SHARE
    return is_held_out, ~is_held_out & (hashes < HELD_OUT_SHARE + test_share)


def _assign_groups(
    hashes: NDArray[np.float64], group_N: NDArray[np.int64], strata_N: NDArray[np.int64], test_share: float
) -> tuple[NDArray[np.bool_], NDArray[np.bool_]]:
    """Assign groups by their hashes, and move one for each stratum that is not held out or not trained on."""
    is_held_out, is_test = _assign_by_hash(hashes, test_share)
    for stratum in np.unique(strata_N):
        members = np.unique(group_N[strata_N == stratum])
        lowest, highest = members[hashes[members].argmin()], members[hashes[members].argmax()]
        if len(members) > 1 and not is_held_out[members].any():
            is_held_out[lowest], is_test[lowest] = True, False
        if (is_held_out[members] | is_test[members]).all() and (len(members) > 1 or is_test[highest]):
            is_held_out[highest] = is_test[highest] = False
    return is_held_out[group_N], is_test[group_N]


def _count_shared(
    cluster_N: NDArray[np.int64], is_held_out_N: NDArray[np.bool_], is_test_N: NDArray[np.bool_]
) -> int:
    """Count the held-out records whose cluster also has a training record."""
    return int(np.isin(cluster_N[is_held_out_N], cluster_N[~is_held_out_N & ~is_test_N]).sum())


def _hash_to_unit_interval(text: str) -> float:
    return int.from_bytes(sha256(text.encode(errors="surrogatepass")).digest()[:8]) / 2**64
