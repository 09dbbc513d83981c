"""Which texts are nearly the same: a letter saved twice, a note that was copied forward.

MinHash (Broder 1997) over all runs of eight bytes, so that it needs no words and works for every language;
candidates come from bands of equal minima (locality-sensitive hashing: Leskovec, Rajaraman, Ullman, *Mining
of Massive Datasets*, ch. 3). What nearly all texts begin with, such as one instruction in front of each,
tells nothing about a text and is left out. What they have in common elsewhere counts: most may be copies of
one. Dates are left out first, or one letter with many dates at its end would be taken for an instruction.

Shapes: N texts, D of them with other minima, S runs of a text, H hash functions, R of them in a band.
"""

import re
from collections.abc import Sequence
from itertools import takewhile

import numpy as np
from numpy.typing import NDArray

_SHINGLE_BYTES = 8
_H = 64
_R = 4
_MIN_SIMILARITY = 0.7
"""Of the runs that two texts have together, the part that both have (Jaccard)."""
_PREFIX_OUTLIER_FRACTION = 0.1
"""Of the texts, so many may lack the beginning that the others share, at either end of their order."""
_MAX_SHINGLES = 256
"""Of a text; more would take longer and tell hardly more."""
_DATE = re.compile(
    # The look ahead is for speed.
    r"(?=\d)(?<!\d)(?:"
    r"(?:19|20)\d\d[-./]\d\d?[-./]\d\d?"  # 2026-03-14
    r"|\d\d?[-./]\d\d?[-./](?:19|20)?\d\d"  # 14.03.2026, 3/14/26
    r"|\d\d?(?:\.|st|nd|rd|th)?(?:[ -][^\W\d]{3,10}\.?[ -]|, )(?:19|20)\d\d"  # 14 March 2026, March 14, 2026
    r")(?:[ tT]\d\d?(?::\d\d)+)?(?!\d)"
)

# RandomState and not Generator: numpy promises that its stream never changes.
_RANDOM = np.random.RandomState(20260101)
_FACTORS_H = _RANDOM.randint(0, 1 << 32, _H, dtype=np.uint32) | np.uint32(1)
_OFFSETS_H = _RANDOM.randint(0, 1 << 32, _H, dtype=np.uint32)
_FACTORS_R = _RANDOM.randint(0, 1 << 63, _R, dtype=np.uint64) | np.uint64(1)


def group_near_duplicates(texts: Sequence[str]) -> NDArray[np.int64]:
    """The number of each text's group (N). Near copies are in one group, and so are copies of copies.

    The groups do not depend on the order of the texts.
    """
    texts = [_DATE.sub("", text) for text in texts]
    return _groups(texts, _common_prefix(texts))


def group_including_prefix(texts: Sequence[str]) -> NDArray[np.int64] | None:
    """The groups (N) if what nearly all begin with is no instruction, and counts; None if there is no such.

    One letter with a name behind it looks just like one instruction with a word behind it: only people know.
    """
    texts = [_DATE.sub("", text) for text in texts]
    return _groups(texts, "") if _common_prefix(texts) else None


def _groups(texts: Sequence[str], prefix: str) -> NDArray[np.int64]:
    minima_NH = np.empty((len(texts), _H), dtype=np.uint32)
    for index, text in enumerate(texts):
        minima_NH[index] = _minhash(_hash_shingles(text.removeprefix(prefix)))
    minima_DH, number_N = np.unique(minima_NH, axis=0, return_inverse=True)
    parent = list(range(len(minima_DH)))

    def root(index: int) -> int:
        while parent[index] != index:
            parent[index] = index = parent[parent[index]]
        return index

    for first in range(0, _H, _R):
        keys_D = (minima_DH[:, first : first + _R] * _FACTORS_R).sum(axis=1)
        order_D = np.argsort(keys_D, kind="stable")
        is_candidate = keys_D[order_D[:-1]] == keys_D[order_D[1:]]
        one, other = order_D[:-1][is_candidate], order_D[1:][is_candidate]
        is_similar = (minima_DH[one] == minima_DH[other]).mean(axis=1) >= _MIN_SIMILARITY
        for left, right in zip(one[is_similar].tolist(), other[is_similar].tolist(), strict=True):
            parent[root(left)] = root(right)
    roots_D = np.array([root(index) for index in range(len(minima_DH))], dtype=np.int64)
    return roots_D[number_N.ravel()]


def _common_prefix(texts: Sequence[str]) -> str:
    """What nearly all of the texts begin with; in order, those that begin alike are neighbours."""
    if not texts:
        return ""
    # Each once: of a record that is there many times, nothing would be left to find its near copies by.
    ordered = sorted(set(texts))
    others = int(_PREFIX_OUTLIER_FRACTION * len(ordered))
    letters = zip(ordered[others], ordered[-1 - others], strict=False)
    prefix = "".join(letter for letter, _ in takewhile(lambda pair: pair[0] == pair[1], letters))
    # What differs right behind it is in as many runs as elsewhere.
    return prefix[: 1 - _SHINGLE_BYTES]


def _hash_shingles(text: str) -> NDArray[np.uint32]:
    """A hash of each run of eight bytes (S)."""
    data = text.encode().ljust(_SHINGLE_BYTES)
    # A number begins at every byte, over the seven that follow.
    shingles_S: NDArray[np.uint64] = np.ndarray(
        (len(data) - _SHINGLE_BYTES + 1,), dtype="<u8", buffer=data, strides=(1,)
    )
    return ((shingles_S * np.uint64(0x9E3779B97F4A7C15)) >> np.uint64(32)).astype(np.uint32)


def _minhash(shingles_S: NDArray[np.uint32]) -> NDArray[np.uint32]:
    if len(shingles_S) > _MAX_SHINGLES:
        # Two texts that are nearly the same have nearly the same smallest hashes.
        shingles_S = np.partition(shingles_S, _MAX_SHINGLES)[:_MAX_SHINGLES]
    minima_H: NDArray[np.uint32] = (_FACTORS_H[:, None] * shingles_S + _OFFSETS_H[:, None]).min(axis=1)
    return minima_H
