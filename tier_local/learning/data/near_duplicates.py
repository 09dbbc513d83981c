"""Near-duplicate detection, for letters that were saved twice or notes that were copied forward.

Uses MinHash (Broder 1997) over 8-byte shingles, which needs no word segmentation and works for any language.
Candidates come from banded locality-sensitive hashing (Leskovec, Rajaraman, Ullman, *Mining of Massive
Datasets*, ch. 3).

A prefix that nearly all texts share, such as an instruction, is ignored. Text shared elsewhere counts,
because most records may be copies of one. Dates are removed first; otherwise one letter, repeated with
different dates at its end, would look like an instruction.

Shapes: N texts, D distinct signatures, S shingles of a text, H hash functions, R hashes per band.
"""

import re
from collections.abc import Iterable, Sequence
from itertools import takewhile

import numpy as np
from numpy.typing import NDArray

_SHINGLE_BYTES = 8
_H = 64
_R = 4
_MIN_SIMILARITY = 0.7
"""Estimated Jaccard similarity from which two texts are near-duplicates."""
_PREFIX_OUTLIER_FRACTION = 0.1
"""Fraction of the sorted texts, at each end, that may lack the common prefix."""
_MAX_SHINGLES = 256
"""Shingles used per text. More would be slower and hardly more accurate."""
_DATE = re.compile(
    # The lookahead is only for speed.
    r"(?=\d)(?<!\d)(?:"
    r"(?:19|20)\d\d[-./]\d\d?[-./]\d\d?"  # 2026-03-14
    r"|\d\d?[-./]\d\d?[-./](?:19|20)?\d\d"  # 14.03.2026, 3/14/26
    r"|\d\d?(?:\.|st|nd|rd|th)?(?:[ -][^\W\d]{3,10}\.?[ -]|, )(?:19|20)\d\d"  # 14 March 2026, March 14, 2026
    r")(?:[ tT]\d\d?(?::\d\d)+)?(?!\d)"
)

# NumPy guarantees a stable stream for RandomState, but not for Generator.
_RANDOM = np.random.RandomState(20260101)
_FACTORS_H = _RANDOM.randint(0, 1 << 32, _H, dtype=np.uint32) | np.uint32(1)
_OFFSETS_H = _RANDOM.randint(0, 1 << 32, _H, dtype=np.uint32)
_FACTORS_R = _RANDOM.randint(0, 1 << 63, _R, dtype=np.uint64) | np.uint64(1)


class NearDuplicates:
    """Clusters of near-duplicate texts, found with MinHash. Dates are ignored, and so is the texts' order.

    Args:
        texts: They are read once. Only one copy is kept, in UTF-8, because `str` can take twice as much.
    """

    def __init__(self, texts: Iterable[str]) -> None:
        self._texts = [_DATE.sub("", text).encode() for text in texts]
        self._prefix = _common_prefix(self._texts)

    def group(self) -> NDArray[np.int64]:
        """Return each text's cluster id, int64 `(N,)`, ignoring a prefix that nearly all texts share."""
        return _groups(self._texts, self._prefix)

    def group_including_prefix(self) -> NDArray[np.int64] | None:
        """Like `group`, but also compare that prefix; None if there is none.

        A long shared prefix may be an instruction, or a form letter that makes the records duplicates. Only
        the user can tell which, so this result is used for a warning.
        """
        return _groups(self._texts, b"") if self._prefix else None


def _groups(texts: Sequence[bytes], prefix: bytes) -> NDArray[np.int64]:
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


def _common_prefix(texts: Sequence[bytes]) -> bytes:
    """Return the prefix that nearly all texts share, by comparing two texts in sorted order."""
    if not texts:
        return b""
    # Deduplicate first, or a very frequent record would become the prefix and hide its near-duplicates.
    ordered = sorted(set(texts))
    others = int(_PREFIX_OUTLIER_FRACTION * len(ordered))
    character_pairs = zip(ordered[others].decode(), ordered[-1 - others].decode(), strict=False)
    prefix = "".join(first for first, _ in takewhile(lambda pair: pair[0] == pair[1], character_pairs))
    # Keep its last characters, so that the following text occurs in as many shingles as any other.
    return prefix[: 1 - _SHINGLE_BYTES].encode()


def _hash_shingles(text: bytes) -> NDArray[np.uint32]:
    """Hash every 8-byte window of the text; return uint32 `(S,)`."""
    data = text.ljust(_SHINGLE_BYTES)
    # An overlapping view, with one uint64 starting at every byte.
    shingles_S: NDArray[np.uint64] = np.ndarray(
        (len(data) - _SHINGLE_BYTES + 1,), dtype="<u8", buffer=data, strides=(1,)
    )
    return ((shingles_S * np.uint64(0x9E3779B97F4A7C15)) >> np.uint64(32)).astype(np.uint32)


def _minhash(shingles_S: NDArray[np.uint32]) -> NDArray[np.uint32]:
    if len(shingles_S) > _MAX_SHINGLES:
        # Bottom-k sample: near-duplicates have nearly the same smallest hashes.
        shingles_S = np.partition(shingles_S, _MAX_SHINGLES)[:_MAX_SHINGLES]
    minima_H: NDArray[np.uint32] = (_FACTORS_H[:, None] * shingles_S + _OFFSETS_H[:, None]).min(axis=1)
    return minima_H
