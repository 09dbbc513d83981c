"""The delta file: an adapter stored as its quantized difference to a parent.

The file is ``MAGIC`` followed by one code per tensor, in the manifest's order. The manifest fixes every
offset, so nothing is parsed. ``docs/reference/protocol.md`` specifies the format.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple, cast

import numpy as np

from contracts.adapter.manifest import Buffer, ChunkReader, FloatArray, Manifest, Tensors, TensorSpec
from contracts.adapter.quantization import (
    MAX_SCALE,
    MIN_SCALE,
    SCALE_DTYPE,
    BlockCodec,
    ReadRange,
    TensorCodec,
    select_codec,
)
from contracts.adapter.slices import LazyTensors, TensorLayout, require_ieee_arithmetic
from contracts.buffers import release_pages
from contracts.errors import InvalidAdapterError

MAGIC = b"CLGDLT01"
_CHUNK_BYTES = 1 << 20


class _Section(NamedTuple):
    tensor: TensorSpec
    codec: TensorCodec
    start: int


class DeltaFormat:
    """The layout of one task's delta files.

    Args:
        manifest: The adapter's tensors.
        bits: Bits per value for tensors that are coded in blocks.
        uses_axes: Whether LoRA factors are coded along their principal axes instead.

    Attributes:
        file_bytes: Exact size of every file.
    """

    def __init__(self, manifest: Manifest, bits: int, *, uses_axes: bool = True) -> None:
        self._sections: dict[str, _Section] = {}
        self.file_bytes = len(MAGIC)
        for tensor in manifest.tensors:
            codec = select_codec(tensor, bits) if uses_axes else BlockCodec(tensor.shape, bits)
            self._sections[tensor.name] = _Section(tensor, codec, self.file_bytes)
            self.file_bytes += codec.size_bytes

    def iter_chunks(self, parent: Tensors, adapter: Tensors) -> Iterator[Buffer]:
        """Yield a file that holds the quantized difference ``adapter - parent``, one tensor at a time.

        ``parent`` is the adapter that training started from. Both must have the tensor names and shapes that
        this format was created for.

        Raises:
            InvalidAdapterError: A difference is too large to encode.
        """
        yield MAGIC
        for name, (_, codec, _) in self._sections.items():
            data = codec.encode(parent[name], trained := adapter[name])
            release_pages(trained)
            if not _are_valid_scales(data[: codec.num_scales * SCALE_DTYPE.itemsize]):
                raise InvalidAdapterError(
                    f"tensor {name} differs too much from the parent to be compressed", "invalid_scale"
                )
            yield data

    def check_file(self, size_bytes: int, chunks: Iterable[Buffer], *, digest: str | None = None) -> None:
        """Validate a streamed file without decoding it. A valid file decodes with any parent.

        Args:
            size_bytes: The file's total size.
            chunks: The file's contents, in chunks of any size.
            digest: The expected SHA-256, or None to skip that check.

        Raises:
            InvalidAdapterError: The SHA-256, the size or the first bytes are wrong, or a scale is invalid.
        """
        if size_bytes != self.file_bytes:
            raise InvalidAdapterError(
                f"the proposal has {size_bytes} bytes, but this task's compressed proposals have "
                f"{self.file_bytes}",
                "not_canonical",
            )
        file, invalid = ChunkReader(chunks, digest), None
        magic = file.read(len(MAGIC))
        for name, (_, codec, _) in self._sections.items():
            scales_bytes = codec.num_scales * SCALE_DTYPE.itemsize
            for scales in file.iter_read(scales_bytes):
                if not _are_valid_scales(scales):
                    invalid = invalid or name
            for _ in file.iter_read(codec.size_bytes - scales_bytes):
                pass
        # Check the digest first: bytes corrupted in storage must not be blamed on the proposer.
        file.check_digest()
        if magic != MAGIC:
            raise InvalidAdapterError(
                f"a compressed proposal must start with {MAGIC.decode()}", "not_canonical"
            )
        if invalid is not None:
            raise InvalidAdapterError(
                f"a scale of tensor {invalid} is neither 0 nor between 2^-100 and 2^100", "invalid_scale"
            )

    def decode(self, parent: Tensors, data: Buffer) -> Tensors:
        """Like ``open``, for a file's contents, which may be a memory map."""
        view = memoryview(data)

        def read(start: int, size_bytes: int) -> Buffer:
            release_pages(view)
            return view[start : start + size_bytes]

        return self.open(parent, len(view), read)

    def open(self, parent: Tensors, size_bytes: int, read: ReadRange) -> Tensors:
        """Validate a file, and return its adapter, which is decoded anew at each tensor lookup.

        Args:
            parent: The adapter that training started from.
            size_bytes: The file's size.
            read: Returns the file's bytes at ``(offset, length)``.

        Raises:
            InvalidAdapterError: The file is malformed.
            FloatingPointModeError: This process does not follow IEEE 754.
        """
        require_ieee_arithmetic()
        self.check_file(size_bytes, (read(at, _CHUNK_BYTES) for at in range(0, size_bytes, _CHUNK_BYTES)))
        return _DecodedTensors(self._sections, parent, read)


class _DecodedTensors(LazyTensors):
    """Holds no decoded values and no mutable state, so threads can share it."""

    def __init__(self, sections: Mapping[str, _Section], parent: Tensors, read: ReadRange) -> None:
        tensors = (section.tensor for section in sections.values())
        super().__init__({each.name: TensorLayout(each.shape, each.numpy_dtype) for each in tensors})
        self._sections = sections
        self._parent = parent
        self._read = read

    def read_values(self, name: str, start: int, stop: int) -> FloatArray:
        tensor, codec, section_start = self._sections[name]
        values = codec.decode(lambda offset, size: self._read(section_start + offset, size), start, stop)
        before = self._parent[name]
        limit = float(np.finfo(tensor.numpy_dtype).max)
        with np.errstate(over="ignore", under="ignore"):
            values += before.reshape(-1)[start:stop]
            np.clip(values, -limit, limit, out=values)
            result = cast(FloatArray, values.astype(tensor.numpy_dtype, copy=False))
        # Turn −0 into +0: the sign of a zero in a matrix product depends on the BLAS.
        result += 0.0
        release_pages(before)
        return result


def _are_valid_scales(data: Buffer) -> bool:
    scales = np.frombuffer(data, SCALE_DTYPE)
    is_positive_zero = scales.view(np.uint32) == 0
    return bool((is_positive_zero | ((scales >= MIN_SCALE) & (scales <= MAX_SCALE))).all())
