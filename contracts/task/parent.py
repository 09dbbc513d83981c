"""What a round starts from and leaves behind: an adapter and, with an outer optimiser, its momentum.

Both are in one canonical file, so that the round's digest covers both and whoever holds a parent can
compute the next one. The momentum of tensor ``x`` is ``outer_momentum.x``, in float32. The first parent
of a task carries none, which means zeros. Proposals never carry any: what is trained and measured is the
adapter.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from contracts.adapter.adapter_file import FileTensors
from contracts.adapter.manifest import MOMENTUM_PREFIX, Buffer, Manifest, NamedTensor, Tensors, adapter_digest
from contracts.aggregation import Contribution, iter_aggregate
from contracts.aggregation.outer_optimiser import new_momentum, step
from contracts.aggregation.spec import NoOuterOptimiser
from contracts.task import TaskSpec


@dataclass(frozen=True)
class Parent:
    """A parent's artifact and what is in it; ``momentum`` has the adapter's names, or is None."""

    digest: str
    data: Buffer
    adapter: Tensors
    momentum: Tensors | None


def read_parent(spec: TaskSpec, digest: str, data: Buffer) -> Parent:
    """The parent with ``digest`` from its artifact's bytes.

    Raises:
        InvalidAdapterError: the bytes have another digest, or are not a parent of the task: with an outer
            optimiser, every one but the first has momentum, and no other ever has.
    """
    return _parent(digest, data, _manifest(spec, digest).decode(data, digest=digest))


def open_parent(spec: TaskSpec, digest: str, path: Path) -> Parent:
    """The same from a file that is known to have the digest; its tensors stay there. Errors as above."""
    tensors = FileTensors(_manifest(spec, digest), path)
    names = [tensor.name for tensor in spec.manifest.tensors]
    momentum = tensors.subset(names, MOMENTUM_PREFIX) if len(tensors) > len(names) else None
    return Parent(digest, tensors.data, tensors.subset(names), momentum)


def next_parent(spec: TaskSpec, parent: Parent, contributions: Sequence[Contribution]) -> Parent:
    """What a round makes of its accepted contributions: the task's rule, then its outer optimiser.

    Raises:
        ValueError: there is no contribution.
        InvalidAdapterError: the result is not finite.
    """
    tensors = dict(next_tensors(spec, parent, contributions))
    data = spec.parent_manifest.encode(tensors)
    return _parent(adapter_digest(data), data, tensors)


def next_tensors(
    spec: TaskSpec, parent: Parent, contributions: Sequence[Contribution]
) -> Iterator[NamedTensor]:
    """The tensors of ``next_parent``'s file one after the other, in no order. Errors as there."""
    optimiser = spec.outer_optimiser
    for name, tensor in iter_aggregate(spec.aggregation, contributions, parent=parent.adapter):
        if isinstance(optimiser, NoOuterOptimiser):
            yield name, tensor
            continue
        start, combined = {name: parent.adapter[name]}, {name: tensor}
        before = np.zeros(tensor.shape, np.float32) if parent.momentum is None else parent.momentum[name]
        momentum = new_momentum(optimiser, start, combined, {name: before})
        yield name, step(optimiser, start, combined, momentum)[name]
        yield MOMENTUM_PREFIX + name, momentum[name]


def extract_adapter(spec: TaskSpec, data: Buffer) -> Tensors:
    """The adapter in an artifact of the task, be it a proposal or a parent with momentum.

    Raises:
        InvalidAdapterError: it is neither.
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
