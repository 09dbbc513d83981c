"""AdamW on the network's server, for gradient averaging (FedSGD, arXiv:1602.05629).

The server has no PyTorch, and an adapter can be larger than its memory. So the optimizer uses NumPy, works on
one block of a tensor at a time, and keeps its state in memory-mapped temporary files.

Shapes: P values of the whole adapter, B values of a block.
"""

import math
import os
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import DTypeLike, NDArray

from contracts.adapter.manifest import Buffer, FloatArray, Tensors
from contracts.task import TaskSpec

# PyTorch's defaults, which the sites use in tasks without gradient averaging.
_BETA_1, _BETA_2, _ADAM_EPSILON, _CLIP_EPSILON = 0.9, 0.999, 1e-8, 1e-6
_BLOCK_VALUES = 1 << 16


class ServerAdamW:
    """AdamW (arXiv:1711.05101) with gradient clipping, on the weighted mean of the sites' gradients.

    Args:
        spec: The task, which sets the tensors, the weight decay and the maximum gradient norm.
        folder: Where to create unnamed temporary files of 16 bytes per adapter value.

    Raises:
        OSError: The disk is full.
    """

    def __init__(self, spec: TaskSpec, folder: Path) -> None:
        self._manifest, self._training = spec.manifest, spec.training
        values = sum(math.prod(tensor.shape) for tensor in spec.manifest.tensors)
        # In float64, no finite gradient that a site sends can overflow the mean or its norm.
        self._mean_P = _map_zeros(values, np.float64, folder)
        self._first_moment_P = _map_zeros(values, np.float32, folder)
        self._second_moment_P = _map_zeros(values, np.float32, folder)
        self._steps = 0

    def step(
        self, adapter: Tensors, gradients: Sequence[Tensors], weights: Sequence[int], learning_rate: float
    ) -> Iterator[Buffer]:
        """Take one optimizer step, and yield the new adapter as the chunks of a safetensors file.

        Consume all chunks before the next step.

        Args:
            adapter: The adapter at which the gradients were computed.
            gradients: One finite gradient per site, in a fixed order.
            weights: A positive weight for each gradient.
            learning_rate: This step's learning rate.
        """
        norm = self._average(gradients, weights)
        clip = min(1.0, self._training.max_grad_norm / (norm + _CLIP_EPSILON))
        self._steps += 1
        step_size = learning_rate / (1 - _BETA_1**self._steps)
        correction = math.sqrt(1 - _BETA_2**self._steps)
        decay = 1 - learning_rate * self._training.weight_decay
        yield self._manifest.file_header()
        for block, values_B in self._iter_blocks(adapter):
            gradient_B = (self._mean_P[block] * clip).astype(np.float32)
            first_B, second_B = self._first_moment_P[block], self._second_moment_P[block]
            first_B[:] = _BETA_1 * first_B + (1 - _BETA_1) * gradient_B
            second_B[:] = _BETA_2 * second_B + (1 - _BETA_2) * np.square(gradient_B)
            change_B = step_size * first_B / (np.sqrt(second_B) / correction + _ADAM_EPSILON)
            yield (values_B * decay - change_B).astype(values_B.dtype).tobytes()

    def _average(self, gradients: Sequence[Tensors], weights: Sequence[int]) -> float:
        """Store the gradients' weighted mean, and return its L2 norm."""
        self._mean_P.fill(0)
        for gradient, weight in zip(gradients, weights, strict=True):
            share = weight / sum(weights)
            for block, values_B in self._iter_blocks(gradient):
                self._mean_P[block] += values_B.astype(np.float64) * share
        blocks = np.split(self._mean_P, range(_BLOCK_VALUES, len(self._mean_P), _BLOCK_VALUES))
        return math.sqrt(math.fsum(np.square(mean_B).sum() for mean_B in blocks))

    def _iter_blocks(self, tensors: Tensors) -> Iterator[tuple[slice, FloatArray]]:
        """Yield each block's position in the optimizer state, and its values, in file order."""
        offset = 0
        for tensor in self._manifest.tensors:
            values = tensors[tensor.name].reshape(-1)
            for start in range(0, len(values), _BLOCK_VALUES):
                values_B = values[start : start + _BLOCK_VALUES]
                yield slice(offset, offset + len(values_B)), values_B
                offset += len(values_B)


def _map_zeros(values: int, dtype: DTypeLike, folder: Path) -> NDArray[Any]:
    with tempfile.TemporaryFile(dir=folder) as file:
        # Reserve the space now: writing to a mapped file on a full disk would kill the process.
        os.posix_fallocate(file.fileno(), 0, values * np.dtype(dtype).itemsize)
        return np.asarray(np.memmap(file, dtype, mode="r+"))
