"""Parents: the adapter that a round starts from, and how the next one follows from a round's proposals."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from contracts.adapter.adapter_file import FileTensors
from contracts.adapter.manifest import Buffer, NamedTensor, Tensors
from contracts.adapter.slices import join_slices
from contracts.aggregation import Contribution
from contracts.digests import sha256_digest
from contracts.task import TaskSpec
from contracts.task.label_shares import aggregate_proposals


@dataclass(frozen=True)
class Parent:
    """A parent file and its tensors.

    Attributes:
        digest: SHA-256 of ``data``.
        data: The canonical file.
        adapter: The adapter's tensors.
    """

    digest: str
    data: Buffer
    adapter: Tensors


def read_parent(spec: TaskSpec, digest: str, data: Buffer) -> Parent:
    """Parse and validate the file of a parent, the adapter that a round starts from.

    Args:
        spec: The task.
        digest: The expected SHA-256 of ``data``.
        data: The file's contents.

    Raises:
        InvalidAdapterError: The digest differs, or the file is not an adapter of this task.
    """
    return Parent(digest, data, spec.manifest.decode(data, digest=digest))


def open_parent(spec: TaskSpec, digest: str, path: Path) -> Parent:
    """Memory-map and validate the file of a parent, the adapter that a round starts from.

    Args:
        spec: The task.
        digest: The file's SHA-256. It is not checked again.
        path: The file.

    Raises:
        InvalidAdapterError: The file is not an adapter of this task.
        OuterOptimiserError: The task has an outer optimiser.
    """
    spec.require_trainable()
    tensors = FileTensors(spec.manifest, path)
    return Parent(digest, tensors.data, tensors)


def next_parent(spec: TaskSpec, parent: Parent, contributions: Sequence[Contribution]) -> Parent:
    """Aggregate a round's accepted proposals into the adapter that the next round starts from.

    Args:
        spec: The task, which names the aggregation rule.
        parent: The parent that the round started from.
        contributions: The round's accepted proposals.

    Raises:
        ValueError: ``contributions`` is empty.
        InvalidAdapterError: A contribution does not match the parent, or a value is not finite.
    """
    tensors = join_slices(next_parent_slices(spec, parent, contributions), spec.manifest.layouts)
    data = spec.manifest.encode(tensors)
    return Parent(sha256_digest(data), data, tensors)


def next_parent_slices(
    spec: TaskSpec, parent: Parent, contributions: Sequence[Contribution]
) -> Iterator[NamedTensor]:
    """Yield the tensors of `next_parent` one by one, with the same arguments and errors.

    To save memory, a large tensor may come as several ``(name, values)`` pairs: its consecutive flat slices.
    """
    spec.require_trainable()
    yield from aggregate_proposals(spec, parent.adapter, contributions)
