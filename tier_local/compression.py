"""Compression between a network's server and its sites: quantized differences with error feedback.

Both ends know the adapter that an inner round starts from. A site sends its difference to that adapter, and
the server the difference to the next one. Each sender adds what quantization lost to its next message
(DoubleSqueeze, arXiv:1905.05957), so the errors of a round's inner rounds do not add up.

Adapters are processed in slices and kept in unnamed temporary files, because they can exceed the memory.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from contracts.adapter.delta_file import DeltaFormat
from contracts.adapter.manifest import Buffer, FloatArray, Manifest, Tensors
from contracts.adapter.slices import iter_named_slices
from contracts.task import TaskSpec
from contracts.task.communication import get_inner_format
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import mmap_chunks


@dataclass
class DeltaEncoder:
    """Encoder of the adapters that one sender produces in one round.

    Example:
        ```python
        encoder = DeltaEncoder(spec, folder)
        delta = encoder.encode(start, trained)
        received = require_delta_format(spec).decode(start, delta)
        ```

    Attributes:
        spec: A task that compresses its inner rounds.
        folder: Where to create temporary files.
    """

    spec: TaskSpec
    folder: Path
    _residual: Tensors | None = None

    def encode(self, start: Tensors, adapter: Tensors) -> memoryview:
        """Return the delta file from `start` to `adapter` plus the residual, and keep the new residual.

        Raises:
            InvalidAdapterError: `adapter` does not match the task, is not finite, or is too far from `start`.
            OSError: The disk is full.
        """
        manifest, file_format = self.spec.manifest, require_delta_format(self.spec)
        target = manifest.views(mmap_chunks(self.add_residual(adapter), self.folder))
        delta = mmap_chunks(file_format.iter_chunks(start, target), self.folder)
        lost = _combine(manifest, np.subtract, target, file_format.decode(start, delta))
        self._residual = manifest.views(mmap_chunks(lost, self.folder))
        return delta

    def add_residual(self, adapter: Tensors) -> Iterator[Buffer]:
        """Yield the safetensors file of `adapter` plus all that the earlier delta files have left out."""
        manifest = self.spec.manifest
        if self._residual is None:
            return manifest.iter_chunks(adapter)
        manifest.check(adapter)
        return _combine(manifest, np.add, adapter, self._residual)


def require_delta_format(spec: TaskSpec) -> DeltaFormat:
    """Return the format of a task's inner delta files. Raises `InvalidInputError` if it has none."""
    if not isinstance(file_format := get_inner_format(spec), DeltaFormat):
        raise InvalidInputError("the task does not compress its inner rounds")
    return file_format


def _combine(
    manifest: Manifest,
    operation: Callable[[FloatArray, FloatArray], FloatArray],
    left: Tensors,
    right: Tensors,
) -> Iterator[Buffer]:
    pairs = zip(iter_named_slices(left), iter_named_slices(right), strict=True)
    return manifest.encode_slices((name, operation(first, second)) for (name, first), (_, second) in pairs)
