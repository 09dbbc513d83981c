"""What an adapter is: the names, shapes and dtypes of its tensors, and its one canonical file.

The canonical file is a safetensors file with the tensors ordered by name, no metadata and a compact
JSON header padded with spaces to 8 bytes, so that equal adapters have equal bytes and one SHA-256
digest. The safetensors library orders tensors by dtype first, hence the header is written here (format:
https://github.com/huggingface/safetensors#format). A file whose head is, byte for byte, the one that the
manifest asks for needs no parser; any other is read with the library, to say what is wrong with it.

Nothing here touches a disk: callers pass bytes.
"""

import hashlib
import json
import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Annotated, Literal, NoReturn, Self, cast

import numpy as np
import safetensors.numpy
from numpy.typing import NDArray
from pydantic import Field, StringConstraints, model_validator
from safetensors import SafetensorError

from contracts.digests import format_digest, sha256_digest
from contracts.errors import (
    AdapterDigestMismatchError,
    DtypeMismatchError,
    MissingTensorError,
    NonCanonicalFileError,
    NonFiniteError,
    NotSafetensorsError,
    ShapeMismatchError,
    UnexpectedTensorError,
)
from contracts.part import SpecModel
from contracts.sanitize import sanitize_excerpt

Buffer = bytes | memoryview
FloatArray = NDArray[np.float32] | NDArray[np.float16]
Tensors = Mapping[str, FloatArray]
"""Tensor name → float32 or float16 array."""
NamedTensor = tuple[str, FloatArray]

MOMENTUM_PREFIX = "outer_momentum."
"""Begins the names of an outer optimiser's tensors, which a parent carries and an adapter never does."""

DtypeName = Literal["F32", "F16"]

_NUMPY_DTYPE: dict[DtypeName, np.dtype[np.float32] | np.dtype[np.float16]] = {
    "F32": np.dtype("<f4"),
    "F16": np.dtype("<f2"),
}
_HEADER_ALIGNMENT_BYTES = 8
_LENGTH_BYTES = 8
_CHUNK_BYTES = 1 << 20
_MAX_DIAGNOSED_BYTES = 16 << 20
"""A wrong file up to this size is read whole, to say what is wrong with it."""

TensorName = Annotated[str, StringConstraints(pattern=r"^[A-Za-z0-9_.\-]{1,256}$")]
Dimension = Annotated[int, Field(ge=1, le=1 << 24)]


class TensorSpec(SpecModel):
    """Name, dtype and shape of one tensor."""

    name: TensorName
    dtype: DtypeName
    shape: Annotated[tuple[Dimension, ...], Field(min_length=1, max_length=4)]

    @property
    def size_bytes(self) -> int:
        """Bytes that the tensor's values take in the file."""
        return math.prod(self.shape) * self.numpy_dtype.itemsize

    @property
    def numpy_dtype(self) -> np.dtype[np.float32] | np.dtype[np.float16]:
        """Little-endian, as in the file."""
        return _NUMPY_DTYPE[self.dtype]


class Manifest(SpecModel):
    """The tensors an adapter of one task has, ordered by name."""

    tensors: Annotated[tuple[TensorSpec, ...], Field(min_length=1, max_length=8192)]

    @model_validator(mode="after")
    def _check_sorted_and_unique(self) -> Self:
        names = [tensor.name for tensor in self.tensors]
        if names != sorted(set(names)):
            raise ValueError("the tensors of a manifest are ordered by name, each name once")
        return self

    @classmethod
    def from_tensors(cls, tensors: Tensors) -> Self:
        """The manifest that ``tensors`` fulfil.

        Raises:
            DtypeMismatchError: a tensor is neither float32 nor float16.
        """
        return cls(
            tensors=tuple(
                TensorSpec(name=name, dtype=_dtype_name(name, tensors[name]), shape=tensors[name].shape)
                for name in sorted(tensors)
            )
        )

    def with_momentum(self) -> "Manifest":
        """The tensors of a parent with an outer optimiser: these, and a float32 one beside each.

        Raises:
            ValueError: a name gets too long, or there are too many tensors.
        """
        momentum = (
            TensorSpec(name=MOMENTUM_PREFIX + tensor.name, dtype="F32", shape=tensor.shape)
            for tensor in self.tensors
        )
        return Manifest(tensors=tuple(sorted((*self.tensors, *momentum), key=lambda tensor: tensor.name)))

    @property
    def file_bytes(self) -> int:
        """Exact size of an adapter's canonical file."""
        return len(self.file_header()) + self._values_bytes

    @property
    def _values_bytes(self) -> int:
        return sum(tensor.size_bytes for tensor in self.tensors)

    def check(self, tensors: Tensors) -> None:
        """Refuse tensors that are not exactly what the manifest says, or not finite.

        Raises:
            MissingTensorError, UnexpectedTensorError, ShapeMismatchError, DtypeMismatchError, NonFiniteError.
        """
        expected = {tensor.name: tensor for tensor in self.tensors}
        for name in sorted(expected.keys() - tensors.keys()):
            raise MissingTensorError(f"tensor {name} is missing")
        for name in sorted(tensors.keys() - expected.keys()):
            raise UnexpectedTensorError(f"tensor {name[:80]!r} is not in the manifest")
        for name, spec in expected.items():
            array = tensors[name]
            if array.dtype != spec.numpy_dtype:
                raise DtypeMismatchError(f"tensor {name} is {array.dtype}, the manifest says {spec.dtype}")
            if array.shape != spec.shape:
                raise ShapeMismatchError(
                    f"tensor {name} has shape {array.shape}, the manifest says {spec.shape}"
                )
            if not np.isfinite(array).all():
                raise NonFiniteError(f"tensor {name} holds NaN or an infinity")

    def encode(self, tensors: Tensors) -> bytes:
        """The canonical file of an adapter that fulfils the manifest.

        Raises:
            InvalidAdapterError: as ``check``.
        """
        return b"".join(self.iter_chunks(tensors))

    def iter_chunks(self, tensors: Tensors) -> Iterator[Buffer]:
        """The canonical file in pieces, one after the other, for who writes it to a disk.

        Raises:
            InvalidAdapterError: as ``check``, before the first piece.
        """
        self.check(tensors)
        yield self.file_header()
        for spec in self.tensors:
            yield _values(tensors[spec.name])

    def iter_chunks_lazily(self, make_tensor: Callable[[str], FloatArray]) -> Iterator[Buffer]:
        """The canonical file in pieces, of tensors that ``make_tensor`` makes by name, one after the other.

        Raises:
            InvalidAdapterError: as ``check``, in front of the tensor's own piece.
        """
        yield self.file_header()
        for spec in self.tensors:
            tensor = make_tensor(spec.name)
            Manifest(tensors=(spec,)).check({spec.name: tensor})
            yield _values(tensor)

    def decode(self, data: Buffer, *, digest: str | None = None) -> dict[str, FloatArray]:
        """The tensors in a canonical file by name, checked against the manifest and, if given, the digest.

        They are read-only views of ``data``, which may be a memory map: nothing is copied.

        Raises:
            AdapterDigestMismatchError: the bytes have another SHA-256.
            NotSafetensorsError: the bytes are no safetensors file.
            NonCanonicalFileError: the header is not the canonical one.
            InvalidAdapterError: as ``check``.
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
        """The tensors of a file that was checked before, as read-only views; no value is looked at."""
        return {spec.name: _view(data, start, spec) for spec, start in self.offsets()}

    def offsets(self) -> Iterator[tuple[TensorSpec, int]]:
        """Each tensor, and the byte of the file at which its values begin."""
        start = len(self.file_header())
        for spec in self.tensors:
            yield spec, start
            start += spec.size_bytes

    def check_file(self, size_bytes: int, chunks: Iterable[bytes], *, digest: str | None = None) -> None:
        """Refuse what ``decode`` refuses, with a piece or two of the file in memory at a time.

        Raises:
            InvalidAdapterError: as ``decode``. Of a large file with another head, only that it has one.
        """
        file, head = _ChunkReader(chunks), self.file_header()
        prefix = file.read(len(head))
        if size_bytes != self.file_bytes or prefix != head:
            if size_bytes <= _MAX_DIAGNOSED_BYTES:
                self.decode(prefix + file.read(size_bytes), digest=digest)
            raise NonCanonicalFileError(
                f"the adapter's file has {size_bytes} bytes and is not the one of the task's tensors, "
                f"which has {self.file_bytes}"
            )
        not_finite = None
        for spec in self.tensors:
            for start in range(0, spec.size_bytes, _CHUNK_BYTES):
                values = np.frombuffer(
                    file.read(min(_CHUNK_BYTES, spec.size_bytes - start)), spec.numpy_dtype
                )
                if not np.isfinite(values).all():
                    not_finite = not_finite or spec.name
        # First: bytes that went bad on a disk say nothing about who made the adapter.
        if digest is not None and format_digest(file.sha256.digest()) != digest:
            raise _digest_mismatch(digest)
        if not_finite is not None:
            raise NonFiniteError(f"tensor {not_finite} holds NaN or an infinity")

    def extract_from(self, source: "Manifest", chunks: Iterable[bytes]) -> Iterator[bytes]:
        """The canonical file in pieces, out of that of ``source``, which has these tensors and more.

        Bytes are copied; none is checked.
        """
        file, wanted = _ChunkReader(chunks), set(self.tensors)
        file.read(len(source.file_header()))
        yield self.file_header()
        for spec in source.tensors:
            for start in range(0, spec.size_bytes, _CHUNK_BYTES):
                values = file.read(min(_CHUNK_BYTES, spec.size_bytes - start))
                if spec in wanted:
                    yield values

    def _raise_diagnosis(self, data: Buffer) -> NoReturn:
        """Say what is wrong with a file that does not have the canonical head and length."""
        try:
            tensors = safetensors.numpy.load(bytes(data))
        except (SafetensorError, KeyError, ValueError, TypeError, OverflowError) as error:
            # The library quotes the header, whose text the file's maker chose.
            reason = sanitize_excerpt(str(error))
            raise NotSafetensorsError(f"the adapter is not a safetensors file: {reason}") from error
        self.check(tensors)
        raise NonCanonicalFileError("the adapter's tensors are right but its file is not in canonical form")

    def file_header(self) -> bytes:
        """The canonical file up to the first tensor's values."""
        header = self._header()
        return len(header).to_bytes(_LENGTH_BYTES, "little") + header

    def _header(self) -> bytes:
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
        return header + b" " * (-len(header) % _HEADER_ALIGNMENT_BYTES)


class _ChunkReader:
    """Pieces of any size, read by the byte; ``sha256`` is of the pieces that were begun."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = iter(chunks)
        self._rest = bytearray()
        self.sha256 = hashlib.sha256()

    def read(self, size_bytes: int) -> bytes:
        """So many bytes, or what is left."""
        while len(self._rest) < size_bytes and (chunk := next(self._chunks, None)) is not None:
            self.sha256.update(chunk)
            self._rest += chunk
        data = bytes(memoryview(self._rest)[:size_bytes])
        del self._rest[:size_bytes]
        return data


def _digest_mismatch(digest: str) -> AdapterDigestMismatchError:
    return AdapterDigestMismatchError(f"the adapter's bytes do not have the digest {digest}")


def adapter_digest(data: bytes) -> str:
    """Digest of an adapter: SHA-256 of its canonical file."""
    return sha256_digest(data)


def _view(data: Buffer, start: int, spec: TensorSpec) -> FloatArray:
    """A tensor as a read-only view; copied only where it lies at an address its dtype cannot have."""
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
    raise DtypeMismatchError(f"tensor {name} is {array.dtype}; adapters are float32 or float16")
