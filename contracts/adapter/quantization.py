"""Fixed-length lossy codes for one tensor's difference to its parent.

A code consists of float32 scales, followed by integers for which every bit pattern is valid. A *level* of b
bits is an odd integer of magnitude below 2**b, stored as b bit planes. Decoding is bit-identical on every
machine. Encoding need not be, because only the proposer does it.

Scales preserve the projection onto the true update: ⟨decoded, true⟩ = ‖true‖². Least-squares scales would
shrink that projection in every round and slow training down.

Shape suffixes: R rank, D a LoRA factor's other dimension, K principal axes, G blocks, V values of a block,
P bit planes, Y bytes of a plane.
"""

import math
from collections.abc import Callable, Iterator
from functools import lru_cache
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import Buffer, FloatArray, TensorSpec
from contracts.buffers import release_pages

ByteArray = NDArray[np.uint8]
ReadRange = Callable[[int, int], Buffer]
"""Returns a file's bytes, given their offset and their number."""

SCALE_DTYPE = np.dtype("<f4")
MIN_SCALE, MAX_SCALE = 2.0**-100, 2.0**100
"""Limits of a nonzero scale. Within them, a decoded difference is neither subnormal nor infinite."""

_BLOCK_VALUES = 256
_CHUNK_BLOCKS = 256
"""Blocks that are processed at a time, so that temporary arrays fit into a core's cache."""
_MAX_RANK = 512
_MAX_AXES = 255
"""Limit on the principal axes kept. With more, the strongest would need over 8 bits and overflow a uint8."""
_MIN_RATIO = 30
_MIN_BUDGET_COLUMNS = 512
"""Narrower factors get as many axes as one of this width: they are cheap, and fewer axes would lose much."""
_STEP_BY_BITS = {1: 1.596, 2: 0.996, 3: 0.586, 4: 0.335, 5: 0.188, 6: 0.104, 7: 0.057, 8: 0.031}
"""Step of the optimal uniform quantizer for a standard normal distribution (Max 1960)."""
_RIDGE = 1e-3
"""Keeps the mixing matrix small when the levels of two axes are nearly parallel."""


class AxesCodec:
    """Transform code for a LoRA factor: difference = scale · (int8 mixing matrix @ levels).

    Most of a factor's change lies along a few directions among its R rows. The levels are the coordinates
    along the K principal axes, with more bits for the stronger ones.

    Args:
        shape: The factor's shape.
        rank_axis: The dimension that is the rank: 0 for A, 1 for B.
    """

    num_scales = 1

    def __init__(self, shape: tuple[int, ...], rank_axis: int) -> None:
        self._rank_axis = rank_axis
        self._rank, self._columns = shape[rank_axis], shape[1 - rank_axis]
        self._bits_K = allocate_bits(self._rank, self._columns)
        self.size_bytes = _count_axes_bytes(self._rank, self._columns, self._bits_K)

    def encode(self, parent: FloatArray, tensor: FloatArray) -> bytes:
        """Compress ``tensor - parent`` to ``size_bytes`` bytes, which start with a float32 scale.

        The caller must check that the scale does not exceed ``MAX_SCALE``.
        """
        delta_RD = np.subtract(tensor, parent, dtype=np.float64).swapaxes(0, self._rank_axis)
        gram_RR = delta_RD @ delta_RD.T
        axes_KR = np.linalg.eigh(gram_RR).eigenvectors.T[::-1][: len(self._bits_K)].copy()
        levels_KD = np.stack(list(map(_quantize, axes_KR @ delta_RD, self._bits_K)))
        gram_KK, products_KR = levels_KD @ levels_KD.T, levels_KD @ delta_RD.T
        mixing_KR = np.linalg.solve(gram_KK + _RIDGE * np.diag(np.diag(gram_KK)), products_KR)
        mixing_KR = np.rint(127 * mixing_KR / (np.abs(mixing_KR).max() or 1.0))
        scale = _fit_scales(np.array([np.trace(gram_RR)]), np.array([np.vdot(mixing_KR, products_KR)]))
        planes_PY = np.concatenate(list(map(_pack, levels_KD, self._bits_K)))
        return scale.tobytes() + mixing_KR.T.astype(np.int8).tobytes() + planes_PY.tobytes()

    def decode(self, read: ReadRange, start: int, stop: int) -> NDArray[np.float32]:
        """Decompress the whole factor's ``tensor - parent``, and return a range of its flattened values.

        Args:
            read: Returns parts of the bytes from ``encode``, which are not validated.
            start: The first index.
            stop: The index after the last.
        """
        code = np.frombuffer(read(0, self.size_bytes), np.uint8)
        scale, mixing, planes = np.split(
            code, [SCALE_DTYPE.itemsize, SCALE_DTYPE.itemsize + self._rank * len(self._bits_K)]
        )
        planes_by_axis = np.split(planes.reshape(sum(self._bits_K), -1), np.cumsum(self._bits_K)[:-1])
        levels_KD = np.stack([_unpack(planes_PY, self._columns) for planes_PY in planes_by_axis])
        mixing_RK = mixing.view(np.int8).reshape(self._rank, -1).astype(np.float32)
        # Every partial sum is an integer below 2**24, so the product is exact in any order.
        delta: NDArray[np.float32] = levels_KD.T @ mixing_RK.T if self._rank_axis else mixing_RK @ levels_KD
        delta *= scale.view(SCALE_DTYPE)[0]
        return delta.reshape(-1)[start:stop]


class BlockCodec:
    """Blockwise quantization for any tensor: difference = scale of the block · level.

    Args:
        shape: The tensor's shape. Blocks are runs of 256 values in row-major order.
        bits: Bits per value, from 1 to 8.
    """

    def __init__(self, shape: tuple[int, ...], bits: int) -> None:
        self._size, self._bits = math.prod(shape), bits
        self.num_scales = _ceil_div(self._size, _BLOCK_VALUES)
        self.size_bytes = SCALE_DTYPE.itemsize * self.num_scales + bits * _ceil_div(self._size, 8)

    def encode(self, parent: FloatArray, tensor: FloatArray) -> Buffer:
        """Compress ``tensor - parent`` to ``size_bytes`` bytes, starting with a float32 scale per block.

        The caller must check that no scale exceeds ``MAX_SCALE``.
        """
        code = np.empty(self.size_bytes, np.uint8)
        before, after = parent.reshape(-1), tensor.reshape(-1)
        for values, scales_G, planes_PY in self._iter_chunks(code):
            delta_GV = np.subtract(after[values], before[values], dtype=np.float64).reshape(len(scales_G), -1)
            levels_GV = _quantize(delta_GV, self._bits)
            scales_G[:] = _fit_scales(_dot_rows(delta_GV, delta_GV), _dot_rows(levels_GV, delta_GV))
            planes_PY[:] = _pack(levels_GV.reshape(-1), self._bits)
            release_pages(before)
            release_pages(after)
        return code.data

    def decode(self, read: ReadRange, start: int, stop: int) -> NDArray[np.float32]:
        """Decompress a range of the flattened ``tensor - parent``, reading only that range's bytes.

        Args:
            read: Returns parts of the bytes from ``encode``, which are not validated.
            start: The first index, at the beginning of a block.
            stop: The index after the last, at the end of a block.
        """
        part, scale_bytes = BlockCodec((stop - start,), self._bits), SCALE_DTYPE.itemsize
        scales = read(scale_bytes * (start // _BLOCK_VALUES), scale_bytes * part.num_scales)
        plane_starts = range(scale_bytes * self.num_scales, self.size_bytes, _ceil_div(self._size, 8))
        planes = [read(offset + start // 8, _ceil_div(stop - start, 8)) for offset in plane_starts]
        return part._decode_all(np.frombuffer(b"".join([scales, *planes]), np.uint8))

    def _decode_all(self, code: ByteArray) -> NDArray[np.float32]:
        delta = np.empty(self._size, np.float32)
        for values, scales_G, planes_PY in self._iter_chunks(code):
            levels_GV = _unpack(planes_PY, values.stop - values.start).reshape(len(scales_G), -1)
            delta[values] = (levels_GV * scales_G[:, None]).reshape(-1)
        return delta

    def _iter_chunks(self, code: ByteArray) -> Iterator[tuple[slice, NDArray[np.float32], ByteArray]]:
        """Yield runs of equally long blocks: their values' positions, and views of scales and planes."""
        scales, planes = np.split(code, [SCALE_DTYPE.itemsize * self.num_scales])
        scales_G, planes_PY = scales.view(SCALE_DTYPE), planes.reshape(self._bits, -1)
        whole = self._size - self._size % _BLOCK_VALUES
        edges = sorted({*range(0, whole, _CHUNK_BLOCKS * _BLOCK_VALUES), whole, self._size})
        for start, stop in pairwise(edges):
            yield (
                slice(start, stop),
                scales_G[start // _BLOCK_VALUES : _ceil_div(stop, _BLOCK_VALUES)],
                planes_PY[:, start // 8 : _ceil_div(stop, 8)],
            )


TensorCodec = AxesCodec | BlockCodec


def select_codec(tensor: TensorSpec, bits: int) -> TensorCodec:
    """Choose how to compress a tensor's update.

    A LoRA A or B matrix of rank up to 512 gets an ``AxesCodec``, which ignores ``bits``. Any other tensor
    gets a ``BlockCodec`` with ``bits`` per value.
    """
    for rank_axis, suffix in enumerate((".lora_A.weight", ".lora_B.weight")):
        if tensor.name.endswith(suffix) and len(tensor.shape) == 2 and tensor.shape[rank_axis] <= _MAX_RANK:
            return AxesCodec(tensor.shape, rank_axis)
    return BlockCodec(tensor.shape, bits)


@lru_cache(maxsize=256)
def allocate_bits(rank: int, columns: int) -> tuple[int, ...]:
    """Return the bit width of each principal axis that is kept when a LoRA factor's update is quantized.

    Axis k of K gets 1 + ⌊log₂(K / k)⌋ bits, which is reverse water-filling for variances that fall as 1/k².
    Rank 16 gives (4, 3, 2, 2, 1, 1, 1, 1).

    K is the largest number for which the widths sum to at most ``rank - rank // 16`` and the code takes at
    most 1/30 of the float32 size, but at least 1. A factor with fewer than 512 ``columns`` (its other
    dimension) gets the widths of one with 512.
    """
    columns = max(columns, _MIN_BUDGET_COLUMNS)
    best_K: tuple[int, ...] = (1,)
    for count in range(2, _MAX_AXES + 1):
        bits_K = tuple((count // axis).bit_length() for axis in range(1, count + 1))
        is_too_large = _MIN_RATIO * _count_axes_bytes(rank, columns, bits_K) > 4 * rank * columns
        if is_too_large or sum(bits_K) > rank - rank // 16:
            break
        best_K = bits_K
    return best_K


def _count_axes_bytes(rank: int, columns: int, bits_K: tuple[int, ...]) -> int:
    return SCALE_DTYPE.itemsize + rank * len(bits_K) + sum(bits_K) * _ceil_div(columns, 8)


def _quantize(rows: NDArray[np.float64], bits: int) -> NDArray[np.float64]:
    """Return levels that are roughly proportional to the values along the last axis."""
    steps = _STEP_BY_BITS[bits] * np.sqrt(_dot_rows(rows, rows) / rows.shape[-1])[..., None]
    # In place, because every inner round passes each of an adapter's values through here.
    levels: NDArray[np.float64] = rows / np.where(steps > 0, steps, 1.0)
    np.floor(levels, out=levels)
    levels *= 2
    levels += 1
    return levels.clip(1 - (1 << bits), (1 << bits) - 1, out=levels)


def _dot_rows(left: NDArray[np.float64], right: NDArray[np.float64]) -> NDArray[np.float64]:
    return np.asarray(np.einsum("...v,...v->...", left, right))


def _fit_scales(squared_norms: NDArray[np.float64], products: NDArray[np.float64]) -> NDArray[np.float32]:
    """Return ‖true‖² / ⟨unscaled, true⟩, or 0 where the difference is too small to encode."""
    scales = squared_norms / np.where(products > 0, products, np.inf)
    with np.errstate(over="ignore"):
        return np.where(scales < MIN_SCALE, 0.0, scales).astype(SCALE_DTYPE)


def _pack(levels: NDArray[np.float64], bits: int) -> ByteArray:
    """Return the (P, Y) bit planes of a row of levels, least significant first."""
    unsigned = ((levels.astype(np.int16) + ((1 << bits) - 1)) >> 1).astype(np.uint8)
    return np.stack([np.packbits(unsigned & (1 << plane), bitorder="little") for plane in range(bits)])


def _unpack(planes_PY: ByteArray, count: int) -> NDArray[np.float32]:
    unsigned = np.zeros(count, np.uint8)
    for plane_Y in planes_PY[::-1]:
        unsigned += unsigned
        unsigned += np.unpackbits(plane_Y, count=count, bitorder="little")
    levels = unsigned.astype(np.float32)
    levels *= 2
    levels -= (1 << len(planes_PY)) - 1
    return levels


def _ceil_div(dividend: int, divisor: int) -> int:
    return -(-dividend // divisor)
