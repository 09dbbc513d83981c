"""Proposal files: how a network's trained adapter is sent to the other networks.

The task's ``compression`` selects the format: the adapter's safetensors file, or a delta file. If the task
weights networks by size, a header with the network's number of records comes first, and for some classifiers
its `LabelMix`. Every party writes, validates and reads proposals through this module.

Example:
    ```python
    data = b"".join(iter_proposal_chunks(spec, parent, trained, records=1_200))
    proposed = decode_proposal(spec, parent, data)  # what voters score and aggregate
    ```
"""

from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from contracts.adapter.adapter_file import FileTensors
from contracts.adapter.delta_file import DeltaFormat
from contracts.adapter.manifest import Buffer, ChunkReader, Manifest, Tensors
from contracts.aggregation.exact_products import single_threaded_blas
from contracts.aggregation.spec import get_weighting
from contracts.aggregation.weights import MAX_SIZE, compute_network_weights
from contracts.errors import InvalidAdapterError
from contracts.task import TaskSpec
from contracts.task.compression import QuantizedDelta
from contracts.task.label_correction import LabelMix, StatedMix, count_mix_bytes

_SIZE_BYTES = 8


class ProposalFormat(NamedTuple):
    """The layout of one task's proposal files.

    Attributes:
        header_bytes: The size of the header, in which all bytes are valid; 0 without one.
        body: The format of the adapter that follows.
    """

    header_bytes: int
    body: Manifest | DeltaFormat

    @property
    def file_bytes(self) -> int:
        """Exact size of every file."""
        return self.header_bytes + self.body.file_bytes

    def check_file(self, size_bytes: int, chunks: Iterable[Buffer], *, digest: str | None = None) -> None:
        """Validate a streamed file without decoding it.

        Args:
            size_bytes: The file's total size.
            chunks: The file's contents, in chunks of any size.
            digest: The expected SHA-256, or None to skip that check.

        Raises:
            InvalidAdapterError: A check failed; the code tells which.
        """
        if not self.header_bytes:
            self.body.check_file(size_bytes, chunks, digest=digest)
            return
        if size_bytes != self.file_bytes:
            raise InvalidAdapterError(
                f"the proposal has {size_bytes} bytes, but this task's have {self.file_bytes}, "
                f"of which the first {self.header_bytes} are its header",
                "not_canonical",
            )
        file = ChunkReader(chunks, digest)
        file.read(self.header_bytes)
        body = file.iter_read(self.body.file_bytes)
        try:
            self.body.check_file(self.body.file_bytes, body)
        except InvalidAdapterError:
            # Check the digest first: bytes corrupted in storage must not be blamed on the proposer.
            for _ in body:
                pass
            file.check_digest()
            raise
        file.check_digest()


TensorFormat = Manifest | ProposalFormat
"""Gives a file's exact size (``file_bytes``), and validates a streamed file (``check_file``)."""


def get_proposal_format(spec: TaskSpec) -> ProposalFormat:
    """Return the file format in which nodes submit trained adapters: a quantized delta, or safetensors.

    The format gives a file's exact size, and validates a file without needing any other adapter.
    """
    header_bytes = _SIZE_BYTES + count_mix_bytes(spec) if get_weighting(spec.aggregation) == "size" else 0
    if isinstance(spec.compression, QuantizedDelta):
        return ProposalFormat(header_bytes, DeltaFormat(spec.manifest, spec.compression.bits))
    return ProposalFormat(header_bytes, spec.manifest)


def iter_proposal_chunks(
    spec: TaskSpec, parent: Tensors, adapter: Tensors, records: int, mix: LabelMix | None = None
) -> Iterator[Buffer]:
    """Serialize a trained adapter for submission, and yield the file's bytes one tensor at a time.

    If the task uses compression, the file holds the quantized difference to ``parent``. On one machine,
    equal inputs give equal bytes.

    Args:
        spec: The task.
        parent: The adapter that the round started from.
        adapter: The trained adapter.
        records: The network's training records, or 0 if they are withheld. The file states two significant
            digits, and only if the task weights networks by size.
        mix: The network's mix of labels, if its job has measured one.

    Raises:
        InvalidAdapterError: ``adapter`` does not match the task's tensor names and shapes, is not finite, or
            is too far from ``parent`` to be compressed.
    """
    header_bytes, file_format = get_proposal_format(spec)
    if header_bytes:
        rounded = records - records % 10 ** max(0, len(str(records)) - 2)
        header = rounded.to_bytes(_SIZE_BYTES, "little") + (mix.to_bytes() if mix else b"")
        yield header.ljust(header_bytes, b"\0")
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
        parent: The adapter that the round started from.
        data: The file's contents; may be a memory map.

    Returns:
        Finite tensors that match the manifest. A compressed tensor is decoded at every lookup, so ``parent``
        and ``data`` must not change. Use ``dict(...)`` to decode all of them once.

    Raises:
        InvalidAdapterError: The file is malformed.
        FloatingPointModeError: This process does not follow IEEE 754.
    """
    header_bytes, file_format = get_proposal_format(spec)
    view = memoryview(data)[header_bytes:]
    if isinstance(file_format, Manifest):
        return file_format.decode(view)
    return file_format.decode(parent, view)


def open_proposal(spec: TaskSpec, parent: Tensors, path: Path) -> Tensors:
    """Validate the file that a node submitted, and return its adapter, read from disk on demand.

    Args:
        spec: The task.
        parent: The adapter that the round started from.
        path: The proposal file. It must stay in place while the result is in use.

    Raises:
        InvalidAdapterError: The file is malformed.
        OSError: The file cannot be read.
    """
    header_bytes, file_format = get_proposal_format(spec)
    if isinstance(file_format, Manifest):
        return FileTensors(file_format, path, header_bytes)

    def read(start: int, size_bytes: int) -> bytes:
        with path.open("rb") as file:
            file.seek(header_bytes + start)
            return file.read(size_bytes)

    return file_format.open(parent, max(0, path.stat().st_size - header_bytes), read)


class Weighting(NamedTuple):
    """A proposal's `weight` and `size`, as in a `Contribution`."""

    weight: int
    size: int


def weigh_proposals(
    spec: TaskSpec, digests: Iterable[str], read_start: Callable[[str, int], Buffer]
) -> dict[str, Weighting]:
    """Return the weights and stated sizes of a round's accepted proposals, by digest.

    Args:
        spec: The task.
        digests: The accepted proposals' digests. Duplicates count once.
        read_start: Given a digest and a number, returns that many bytes from the start of the file. It is not
            called if the task weights networks equally.
    """
    if not get_proposal_format(spec).header_bytes:
        return dict.fromkeys(digests, Weighting(1, 0))
    sizes = {each: _read_size(read_start(each, _SIZE_BYTES)) for each in digests}
    return {each: Weighting(weight, sizes[each]) for each, weight in compute_network_weights(sizes).items()}


def _read_size(header: Buffer) -> int:
    return min(int.from_bytes(header[:_SIZE_BYTES], "little"), MAX_SIZE)


def read_stated_mix(header: Buffer) -> StatedMix:
    """Read the header of a proposal in a task that `corrects_label_mix`."""
    return StatedMix(_read_size(header), LabelMix.from_bytes(header[_SIZE_BYTES:]))
