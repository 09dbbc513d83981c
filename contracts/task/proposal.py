"""Proposal files: how a network's trained adapter is sent to the other networks.

The task's ``compression`` selects the format: the adapter's safetensors file, or a delta file. Every party
writes, validates and reads proposals through this module.

Example:
    ```python
    data = b"".join(iter_proposal_chunks(spec, parent, trained))
    proposed = decode_proposal(spec, parent, data)  # what voters score and aggregate
    ```
"""

from collections.abc import Iterator
from pathlib import Path

from contracts.adapter.adapter_file import FileTensors
from contracts.adapter.delta_file import DeltaFormat
from contracts.adapter.manifest import Buffer, Manifest, Tensors
from contracts.adapter.quantization import ReadRange
from contracts.aggregation.blocks import require_ieee_arithmetic
from contracts.aggregation.exact_products import single_threaded_blas
from contracts.task import TaskSpec
from contracts.task.compression import QuantizedDelta

_CHUNK_BYTES = 1 << 20

FileFormat = Manifest | DeltaFormat
"""Gives a file's exact size (``file_bytes``), and validates a streamed file (``check_file``)."""


def get_proposal_format(spec: TaskSpec) -> FileFormat:
    """Return the file format in which nodes submit trained adapters: a quantized delta, or safetensors.

    The format gives a file's exact size, and validates a file without needing any other adapter.
    """
    if isinstance(spec.compression, QuantizedDelta):
        return DeltaFormat(spec.manifest, spec.compression.bits)
    return spec.manifest


def iter_proposal_chunks(spec: TaskSpec, parent: Tensors, adapter: Tensors) -> Iterator[Buffer]:
    """Serialize a trained adapter for submission, and yield the file's bytes one tensor at a time.

    If the task uses compression, the file holds the quantized difference to ``parent``. On one machine,
    equal inputs give equal bytes.

    Args:
        spec: The task.
        parent: The adapter that the round started from, without momentum.
        adapter: The trained adapter.

    Raises:
        InvalidAdapterError: ``adapter`` does not match the task's tensor names and shapes, is not finite, or
            is too far from ``parent`` to be compressed.
    """
    file_format = get_proposal_format(spec)
    if isinstance(file_format, Manifest):
        yield from file_format.iter_chunks(adapter)
        return
    spec.manifest.check(adapter)
    # With several threads, the rounding would depend on their number.
    with single_threaded_blas():
        yield from file_format.iter_chunks(parent, adapter)


def decode_proposal(spec: TaskSpec, parent: Tensors, data: Buffer) -> Tensors:
    """Validate a proposal file and return its adapter, which is bit-identical on every machine.

    Args:
        spec: The task.
        parent: The adapter that the round started from, without momentum.
        data: The file's contents; may be a memory map.

    Returns:
        Finite tensors that match the manifest. A compressed tensor is decoded at every lookup, so ``parent``
        and ``data`` must not change. Use ``dict(...)`` to decode all of them once.

    Raises:
        InvalidAdapterError: The file is malformed.
        FloatingPointModeError: This process does not follow IEEE 754.
    """
    file_format = get_proposal_format(spec)
    if isinstance(file_format, Manifest):
        return file_format.decode(data)
    view = memoryview(data)
    return _decode_delta(file_format, parent, len(view), lambda start, size: view[start : start + size])


def open_proposal(spec: TaskSpec, parent: Tensors, path: Path) -> Tensors:
    """Validate the file that a node submitted, and return its adapter, read from disk on demand.

    Args:
        spec: The task.
        parent: The adapter that the round started from, without momentum.
        path: The proposal file. It must stay in place while the result is in use.

    Raises:
        InvalidAdapterError: The file is malformed.
        OSError: The file cannot be read.
    """
    file_format = get_proposal_format(spec)
    if isinstance(file_format, Manifest):
        return FileTensors(file_format, path)

    def read(start: int, size_bytes: int) -> bytes:
        with path.open("rb") as file:
            file.seek(start)
            return file.read(size_bytes)

    return _decode_delta(file_format, parent, path.stat().st_size, read)


def _decode_delta(file_format: DeltaFormat, parent: Tensors, size_bytes: int, read: ReadRange) -> Tensors:
    require_ieee_arithmetic()
    chunks = (read(start, _CHUNK_BYTES) for start in range(0, size_bytes, _CHUNK_BYTES))
    file_format.check_file(size_bytes, chunks)
    return file_format.decode_lazily(parent, read)
