"""Adapter manifests (tensor names, shapes and dtypes) and the canonical adapter file.

The canonical file is a safetensors file (https://github.com/huggingface/safetensors#format) with tensors
sorted by name, no metadata, and a compact JSON header padded with spaces to a multiple of 8 bytes. Equal
adapters therefore have equal bytes and the same SHA-256 digest.

The header is written here because the safetensors library sorts by dtype first. A file with exactly the
expected header is read without a parser; the library only parses other files, to diagnose them. This module
does no file I/O.
"""

import hashlib
import json
import math
from collections.abc import Iterable, Iterator, Mapping
from typing import Annotated, Literal, NoReturn, Self, cast

import numpy as np
import safetensors.numpy
from numpy.typing import NDArray
from pydantic import Field, StringConstraints, model_validator
from safetensors import SafetensorError

from contracts.adapter.slices import TensorLayout, get_layout, iter_named_slices, iter_slices
from contracts.digests import format_digest, sha256_digest
from contracts.errors import InvalidAdapterError, NonFiniteError
from contracts.sanitize import sanitize_excerpt
from contracts.spec_model import SpecModel

Buffer = bytes | memoryview
FloatArray = NDArray[np.float32] | NDArray[np.float16]
Tensors = Mapping[str, FloatArray]
"""Tensor name → float32 or float16 array."""
NamedTensor = tuple[str, FloatArray]

DtypeName = Literal["F32", "F16"]

_NUMPY_DTYPE: dict[DtypeName, np.dtype[np.float32] | np.dtype[np.float16]] = {
    "F32": np.dtype("<f4"),
    "F16": np.dtype("<f2"),
}
_HEADER_ALIGNMENT_BYTES = 8
_LENGTH_BYTES = 8
_CHUNK_BYTES = 1 << 20
_MAX_DIAGNOSED_BYTES = 16 << 20
"""Invalid files up to this size are loaded completely, for a precise error message."""

TensorName = Annotated[str, StringConstraints(pattern=r"^[A-Za-z0-9_.\-]{1,256}$")]
Dimension = Annotated[int, Field(ge=1, le=1 << 24)]


class TensorSpec(SpecModel):
    """Name, dtype and shape of one tensor."""

    name: TensorName
    """The tensor's key in the safetensors file."""
    dtype: DtypeName
    """The element type."""
    shape: Annotated[tuple[Dimension, ...], Field(min_length=1, max_length=5)]
    """One to five dimensions."""

    @property
    def size_bytes(self) -> int:
        """Size of the tensor's data in the file."""
        return math.prod(self.shape) * self.numpy_dtype.itemsize

    @property
    def numpy_dtype(self) -> np.dtype[np.float32] | np.dtype[np.float16]:
        """The little-endian NumPy dtype used in the file."""
        return _NUMPY_DTYPE[self.dtype]

    def check_slice(self, values: FloatArray, start_bytes: int) -> None:
        """Validate the whole tensor, or a flat slice of it that begins ``start_bytes`` into its data.

        Raises:
            InvalidAdapterError: The dtype or shape is wrong, or a value is not finite.
        """
        if start_bytes + values.nbytes > self.size_bytes:
            raise InvalidAdapterError(
                f"tensor {self.name} has more values than its shape {self.shape}", "wrong_shape"
            )
        _check_layout(self, TensorLayout(self.shape if values.ndim == 1 else values.shape, values.dtype))
        _check_finite(self.name, values)


class Manifest(SpecModel):
    """The tensors that every adapter of a task must have, sorted by name."""

    tensors: Annotated[tuple[TensorSpec, ...], Field(min_length=1, max_length=8192)]
    """An adapter file that does not match these exactly is rejected."""

    @model_validator(mode="after")
    def _check_sorted_and_unique(self) -> Self:
        names = [tensor.name for tensor in self.tensors]
        if names != sorted(set(names)):
            raise ValueError("a manifest's tensors must be sorted by name, with no duplicate names")
        return self

    @classmethod
    def from_tensors(cls, tensors: Tensors) -> Self:
        """Build the manifest that describes ``tensors``.

        Raises:
            InvalidAdapterError: A tensor is neither float32 nor float16.
        """
        return cls(
            tensors=tuple(
                TensorSpec(name=name, dtype=_dtype_name(name, tensors[name]), shape=tensors[name].shape)
                for name in sorted(tensors)
            )
        )

    @property
    def file_bytes(self) -> int:
        """Size of a safetensors file with this manifest's tensors, including the header."""
        return len(self.file_header()) + self._values_bytes

    @property
    def layouts(self) -> dict[str, TensorLayout]:
        """Each tensor's shape and NumPy dtype, by name."""
        return {tensor.name: TensorLayout(tensor.shape, tensor.numpy_dtype) for tensor in self.tensors}

    @property
    def _values_bytes(self) -> int:
        return sum(tensor.size_bytes for tensor in self.tensors)

    def check(self, tensors: Tensors) -> None:
        """Validate that ``tensors`` match the manifest exactly and are finite.

        Raises:
            InvalidAdapterError: A tensor is missing, unexpected, has the wrong shape or dtype, or is not
                finite. The code tells which.
        """
        expected = {tensor.name: tensor for tensor in self.tensors}
        for name in sorted(expected.keys() - tensors.keys()):
            raise InvalidAdapterError(f"tensor {name} is missing", "tensor_missing")
        for name in sorted(tensors.keys() - expected.keys()):
            raise InvalidAdapterError(f"tensor {name[:80]!r} is not in the manifest", "tensor_unexpected")
        for name, spec in expected.items():
            _check_layout(spec, get_layout(tensors, name))
            for values in iter_slices(tensors, name):
                _check_finite(name, values)

    def encode(self, tensors: Tensors) -> bytes:
        """Validate ``tensors`` and serialize them as a safetensors file whose bytes are reproducible.

        Raises:
            InvalidAdapterError: Names, shapes or dtypes differ from the manifest, or a value is not finite.
        """
        return b"".join(self.iter_chunks(tensors))

    def iter_chunks(self, tensors: Tensors) -> Iterator[Buffer]:
        """Serialize ``tensors`` as a safetensors file, yielding the header and then chunks of up to 4 MiB.

        Raises:
            InvalidAdapterError: A tensor differs from the manifest or is not finite. Raised before any chunk.
        """
        self.check(tensors)
        yield self.file_header()
        for _, values in iter_named_slices(tensors):
            yield _values(values)

    def encode_slices(self, slices: Iterable[NamedTensor]) -> Iterator[Buffer]:
        """Yield an adapter's safetensors file in chunks, from tensors that are computed on demand.

        Args:
            slices: ``(name, values)`` pairs in the manifest's order: whole tensors, or their flat slices.

        Raises:
            InvalidAdapterError: A tensor is missing, differs from the manifest or is not finite. Raised
                before the offending chunk.
        """
        yield self.file_header()
        remaining = iter(slices)
        for spec in self.tensors:
            start_bytes = 0
            while start_bytes < spec.size_bytes:
                name, values = next(remaining, (None, None))
                if name != spec.name or values is None:
                    raise InvalidAdapterError(
                        f"tensor {spec.name} is missing or incomplete", "tensor_missing"
                    )
                spec.check_slice(values, start_bytes)
                start_bytes += values.nbytes
                yield _values(values)
        for name, _ in remaining:
            raise InvalidAdapterError(f"tensor {name[:80]!r} is not in the manifest", "tensor_unexpected")

    def decode(self, data: Buffer, *, digest: str | None = None) -> dict[str, FloatArray]:
        """Parse and validate an adapter's safetensors file, which must be exactly as ``encode`` writes it.

        Args:
            data: The file's contents; may be a memory map.
            digest: The expected SHA-256, or None to skip that check.

        Returns:
            The tensors by name, as read-only views of ``data``.

        Raises:
            InvalidAdapterError: The SHA-256 differs from ``digest``, ``data`` is not a canonical safetensors
                file, or the tensors fail ``check``.
        """
        if digest is not None and sha256_digest(data) != digest:
            raise _digest_mismatch(digest)
        head = self.file_header()
        if len(data) != len(head) + self._values_bytes or data[: len(head)] != head:
            self._raise_diagnosis(data)
        tensors = self.views(data)
        self.check(tensors)
        return tensors

    def views(self, data: Buffer) -> dict[str, FloatArray]:
        """Return a validated adapter file's tensors by name, as read-only arrays backed by ``data``."""
        return {spec.name: _view(data, start, spec) for spec, start in self.offsets()}

    def offsets(self) -> Iterator[tuple[TensorSpec, int]]:
        """Yield each tensor's spec with the byte offset of its data in the file."""
        start = len(self.file_header())
        for spec in self.tensors:
            yield spec, start
            start += spec.size_bytes

    def check_file(self, size_bytes: int, chunks: Iterable[Buffer], *, digest: str | None = None) -> None:
        """Validate a streamed adapter file: its size, header, SHA-256 and that all values are finite.

        Holds at most two chunks in memory, except that an invalid file of up to 16 MiB is loaded to diagnose
        it.

        Args:
            size_bytes: The file's total size.
            chunks: The file's contents, in chunks of any size.
            digest: The expected SHA-256, or None to skip that check.

        Raises:
            InvalidAdapterError: A check failed; the code tells which. A larger file with the wrong header
                or size is always ``not_canonical``.
        """
        file, head = ChunkReader(chunks, digest), self.file_header()
        prefix = file.read(len(head))
        if size_bytes != self.file_bytes or prefix != head:
            if size_bytes <= _MAX_DIAGNOSED_BYTES:
                self.decode(prefix + file.read(size_bytes), digest=digest)
            raise InvalidAdapterError(
                f"the adapter's file has {size_bytes} bytes and does not match the task's canonical file, "
                f"which has {self.file_bytes}",
                "not_canonical",
            )
        not_finite = None
        for spec in self.tensors:
            for values in file.iter_read(spec.size_bytes):
                if not np.isfinite(np.frombuffer(values, spec.numpy_dtype)).all():
                    not_finite = not_finite or spec.name
        # Check the digest first: bytes corrupted in storage must not be blamed on the proposer.
        file.check_digest()
        if not_finite is not None:
            raise NonFiniteError(f"tensor {not_finite} holds NaN or an infinity")

    def _raise_diagnosis(self, data: Buffer) -> NoReturn:
        """Raise the most specific error for a file whose header or size is not canonical."""
        try:
            tensors = safetensors.numpy.load(bytes(data))
        except (SafetensorError, KeyError, ValueError, TypeError, OverflowError) as error:
            # The library's message quotes the header, which is untrusted.
            reason = sanitize_excerpt(str(error))
            raise InvalidAdapterError(
                f"the adapter is not a safetensors file: {reason}", "not_safetensors"
            ) from error
        self.check(tensors)
        raise InvalidAdapterError(
            "the adapter's tensors are right but its file is not in canonical form", "not_canonical"
        )

    def file_header(self) -> bytes:
        """Return the bytes that precede the tensor data: the length prefix and the JSON header."""
        entries: dict[str, object] = {}
        offset = 0
        for spec in self.tensors:
            end = offset + spec.size_bytes
            entries[spec.name] = {
                "dtype": spec.dtype,
                "shape": list(spec.shape),
                "data_offsets": [offset, end],
            }
            offset = end
        header = json.dumps(entries, separators=(",", ":"), ensure_ascii=True).encode()
        header += b" " * (-len(header) % _HEADER_ALIGNMENT_BYTES)
        return len(header).to_bytes(_LENGTH_BYTES, "little") + header


class ChunkReader:
    """File-like reader of chunks, which also hashes them if it is given an expected ``digest``."""

    def __init__(self, chunks: Iterable[Buffer], digest: str | None = None) -> None:
        self._digest = digest
        self._chunks = iter(chunks)
        self._rest = bytearray()
        self._sha256 = hashlib.sha256()

    def read(self, size_bytes: int) -> bytes:
        """Read ``size_bytes`` bytes, or fewer at the end of the stream."""
        while len(self._rest) < size_bytes and (chunk := next(self._chunks, None)) is not None:
            if self._digest is not None:
                self._sha256.update(chunk)
            self._rest += chunk
        data = bytes(memoryview(self._rest)[:size_bytes])
        del self._rest[:size_bytes]
        return data

    def iter_read(self, size_bytes: int) -> Iterator[bytes]:
        """Yield the next ``size_bytes`` bytes, 1 MiB at a time."""
        for start in range(0, size_bytes, _CHUNK_BYTES):
            yield self.read(min(_CHUNK_BYTES, size_bytes - start))

    def check_digest(self) -> None:
        """Raise ``InvalidAdapterError`` if the chunks fetched so far lack the expected SHA-256."""
        if self._digest is not None and format_digest(self._sha256.digest()) != self._digest:
            raise _digest_mismatch(self._digest)


def _check_layout(spec: TensorSpec, layout: TensorLayout) -> None:
    if layout.dtype != spec.numpy_dtype:
        raise InvalidAdapterError(
            f"tensor {spec.name} is {layout.dtype}, the manifest says {spec.dtype}", "wrong_dtype"
        )
    if layout.shape != spec.shape:
        raise InvalidAdapterError(
            f"tensor {spec.name} has shape {layout.shape}, the manifest says {spec.shape}", "wrong_shape"
        )


def _check_finite(name: str, values: FloatArray) -> None:
    if not np.isfinite(values).all():
        raise NonFiniteError(f"tensor {name} holds NaN or an infinity")


def _digest_mismatch(digest: str) -> InvalidAdapterError:
    return InvalidAdapterError(f"the adapter's bytes do not have the digest {digest}", "digest_mismatch")


def _view(data: Buffer, start: int, spec: TensorSpec) -> FloatArray:
    """Return a read-only view of a tensor, or a copy if its data is misaligned."""
    dtype = spec.numpy_dtype
    flat = np.frombuffer(data, dtype=dtype, count=math.prod(spec.shape), offset=start)
    values: NDArray[np.generic] = flat if flat.flags.aligned else flat.copy()
    values.flags.writeable = False
    return cast(FloatArray, values.reshape(spec.shape))


def _values(array: FloatArray) -> Buffer:
    return np.ascontiguousarray(array).reshape(-1).view(np.uint8).data


def _dtype_name(name: str, array: FloatArray) -> DtypeName:
    for dtype_name, dtype in _NUMPY_DTYPE.items():
        if array.dtype == dtype:
            return dtype_name
    raise InvalidAdapterError(
        f"tensor {name} is {array.dtype}; adapters are float32 or float16", "wrong_dtype"
    )
