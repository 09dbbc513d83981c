"""Parents: the adapter that a round starts from, plus the outer optimiser's momentum if any.

Both are stored in one canonical file, so the round's digest covers both, and anyone with a parent can compute
the next one. The momentum of tensor ``x`` is ``outer_momentum.x``, in float32. The initial adapter has no
momentum, which stands for zeros. Proposals never contain momentum: only the adapter is trained and evaluated.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from contracts.adapter.adapter_file import FileTensors
from contracts.adapter.manifest import MOMENTUM_PREFIX, Buffer, Manifest, NamedTensor, Tensors
from contracts.adapter.slices import iter_named_slices, join_slices
from contracts.aggregation import Contribution, aggregate_slices
from contracts.aggregation.outer_optimiser import new_momentum, step
from contracts.aggregation.spec import NoOuterOptimiser
from contracts.digests import sha256_digest
from contracts.task import TaskSpec


@dataclass(frozen=True)
class Parent:
    """A parent file and its tensors.

    Attributes:
        digest: SHA-256 of ``data``.
        data: The canonical file.
        adapter: The adapter's tensors.
        momentum: The outer optimiser's state, under the same names as ``adapter``, or None.
    """

    digest: str
    data: Buffer
    adapter: Tensors
    momentum: Tensors | None


def read_parent(spec: TaskSpec, digest: str, data: Buffer) -> Parent:
    """Parse and validate the file of a parent, the adapter that a round starts from.

    With an outer optimiser (server-side SGD with momentum), every parent except the initial adapter must
    contain momentum tensors. Without one, none may.

    Args:
        spec: The task.
        digest: The expected SHA-256 of ``data``.
        data: The file's contents.

    Raises:
        InvalidAdapterError: The digest differs, or the file is not a valid parent of this task.
    """
    return _parent(digest, data, _manifest(spec, digest).decode(data, digest=digest))


def open_parent(spec: TaskSpec, digest: str, path: Path) -> Parent:
    """Memory-map and validate the file of a parent, the adapter that a round starts from.

    Args:
        spec: The task.
        digest: The file's SHA-256. It is not checked again.
        path: The file.

    Raises:
        InvalidAdapterError: The file is not a valid parent of this task.
    """
    tensors = FileTensors(_manifest(spec, digest), path)
    names = [tensor.name for tensor in spec.manifest.tensors]
    momentum = tensors.subset(names, MOMENTUM_PREFIX) if len(tensors) > len(names) else None
    return Parent(digest, tensors.data, tensors.subset(names), momentum)


def next_parent(spec: TaskSpec, parent: Parent, contributions: Sequence[Contribution]) -> Parent:
    """Compute the adapter that the next round starts from, given this round's accepted proposals.

    Applies the task's aggregation rule, then its outer optimiser (server-side SGD with momentum), if any.

    Args:
        spec: The task, which names the rule and the optimiser.
        parent: The parent that the round started from.
        contributions: The round's accepted proposals.

    Raises:
        ValueError: ``contributions`` is empty.
        InvalidAdapterError: The result is not finite.
    """
    tensors = join_slices(next_parent_slices(spec, parent, contributions), spec.parent_manifest.layouts)
    data = spec.parent_manifest.encode(tensors)
    return _parent(sha256_digest(data), data, tensors)


def next_parent_slices(
    spec: TaskSpec, parent: Parent, contributions: Sequence[Contribution]
) -> Iterator[NamedTensor]:
    """Aggregate a round's proposals, apply the outer optimiser, and yield the next parent's tensors.

    To save memory, a large tensor may come as several ``(name, values)`` pairs: its consecutive flat slices.
    With an outer optimiser (server-side SGD with momentum), the pairs include its momentum tensors.

    Args:
        spec: The task, which names the rule and the optimiser.
        parent: The parent that the round started from.
        contributions: The round's accepted proposals.

    Raises:
        ValueError: ``contributions`` is empty.
        InvalidAdapterError: A contribution does not match the parent, or a value is not finite.
    """
    optimiser = spec.outer_optimiser
    aggregated = aggregate_slices(spec.aggregation, contributions, parent=parent.adapter)
    if isinstance(optimiser, NoOuterOptimiser):
        yield from aggregated
        return
    momenta = None if parent.momentum is None else iter_named_slices(parent.momentum)
    for (name, values), (_, parent_values) in zip(aggregated, iter_named_slices(parent.adapter), strict=True):
        start, combined = {name: parent_values}, {name: values}
        before = np.zeros(values.shape, np.float32) if momenta is None else next(momenta)[1]
        momentum = new_momentum(optimiser, start, combined, {name: before})
        yield name, step(optimiser, start, combined, momentum)[name]
        yield MOMENTUM_PREFIX + name, momentum[name]


def extract_adapter(spec: TaskSpec, data: Buffer) -> Tensors:
    """Parse an adapter file and return its tensors, without any server-side optimiser momentum.

    Raises:
        InvalidAdapterError: ``data`` is not an adapter of this task, with or without momentum.
    """
    has_momentum = len(data) == spec.parent_manifest.file_bytes
    manifest = spec.parent_manifest if has_momentum else spec.manifest
    return _parent("", data, manifest.decode(data)).adapter


def _manifest(spec: TaskSpec, digest: str) -> Manifest:
    return spec.manifest if digest == spec.initial_adapter_digest else spec.parent_manifest


def _parent(digest: str, data: Buffer, tensors: Tensors) -> Parent:
    momentum = {
        name.removeprefix(MOMENTUM_PREFIX): tensor
        for name, tensor in tensors.items()
        if name.startswith(MOMENTUM_PREFIX)
    }
    adapter = {name: tensor for name, tensor in tensors.items() if not name.startswith(MOMENTUM_PREFIX)}
    return Parent(digest, data, adapter, momentum or None)
