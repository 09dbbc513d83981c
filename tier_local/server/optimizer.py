"""AdamW on the network's server, for gradient averaging (FedSGD, arXiv:1602.05629).

The server has no PyTorch, and an adapter can be larger than its memory. So the optimizer uses NumPy, works on
one slice of a tensor at a time, and keeps its state in a temporary file.
"""

import math
import os
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import BinaryIO

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import Buffer, FloatArray, Tensors
from contracts.adapter.slices import iter_named_slices
from contracts.task import TaskSpec
from contracts.task.label_shares import LORA_B

# PyTorch's defaults, which the sites use in tasks without gradient averaging.
_BETA_1, _BETA_2, _CLIP_EPSILON = 0.9, 0.999, 1e-6
_INTERCEPT_RATE_FACTOR = 40
"""B's first column must outrun all the others, which can shift the mean prediction too (ADR 0134)."""


class ServerAdamW:
    """AdamW (arXiv:1711.05101) with gradient clipping, on the weighted mean of the sites' gradients.

    A noisy sum is treated as at a site in DP-SGD: it is not clipped again, and gets no momentum.

    Args:
        spec: The task, which sets the tensors and the optimizer's settings.
        moments_file: An empty temporary file for the optimizer state, which takes 8 bytes per adapter value.
    """

    def __init__(self, spec: TaskSpec, moments_file: BinaryIO) -> None:
        self._manifest, self._training = spec.manifest, spec.training
        self._has_column = spec.training.pools_intercepts and spec.data.tags.generates_text
        self._file = moments_file
        self._steps = 0
        self._beta_1, self._clips = (0.0, False) if spec.has_noisy_updates else (_BETA_1, True)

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

        Raises:
            OSError: The disk is full.
        """
        norm = math.sqrt(math.fsum(np.square(mean).sum() for mean in _iter_mean(gradients, weights)))
        clip = min(1.0, self._training.max_grad_norm / (norm + _CLIP_EPSILON)) if self._clips else 1.0
        self._steps += 1
        step_size = learning_rate / (1 - self._beta_1**self._steps)
        correction = math.sqrt(1 - _BETA_2**self._steps)
        decay = 1 - learning_rate * self._training.weight_decay
        yield self._manifest.file_header()
        self._file.seek(0)
        slices = zip(self._iter_rate_factors(adapter), _iter_mean(gradients, weights), strict=True)
        for (values, factors), mean in slices:
            first, second = self._update_moments((mean * clip).astype(np.float32))
            change = step_size * first / (np.sqrt(second) / correction + self._training.adam_epsilon)
            yield (values * decay - factors * change).astype(values.dtype).tobytes()

    def _iter_rate_factors(self, adapter: Tensors) -> Iterator[tuple[FloatArray, FloatArray | float]]:
        """Yield each slice of an adapter with its values' multiples of the learning rate."""
        shapes, starts = {each.name: each.shape for each in self._manifest.tensors}, Counter[str]()
        for name, values in iter_named_slices(adapter):
            if self._has_column and name.endswith(LORA_B):
                columns = (starts[name] + np.arange(values.size).reshape(values.shape)) % shapes[name][1]
                starts[name] += values.size
                yield values, np.where(columns, 1, _INTERCEPT_RATE_FACTOR).astype(np.float32)
            else:
                yield values, 1.0

    def _update_moments(self, gradient: NDArray[np.float32]) -> NDArray[np.float32]:
        """Update the two moments of the file's next slice, and return them, stacked."""
        moments = np.stack(
            [(1 - self._beta_1) * gradient, (1 - _BETA_2) * np.square(gradient)], dtype=np.float32
        )
        if self._steps > 1:
            first, second = np.frombuffer(self._file.read(moments.nbytes), np.float32).reshape(moments.shape)
            moments[0] += self._beta_1 * first
            moments[1] += _BETA_2 * second
            self._file.seek(-moments.nbytes, os.SEEK_CUR)
        self._file.write(moments.data)
        return moments


def _iter_mean(gradients: Sequence[Tensors], weights: Sequence[int]) -> Iterator[NDArray[np.float64]]:
    """Yield the slices of the weighted mean in float64, where no finite gradient can overflow its norm."""
    for slices in zip(*map(iter_named_slices, gradients), strict=True):
        total = np.zeros(slices[0][1].shape)
        for (_, values), weight in zip(slices, weights, strict=True):
            total += values.astype(np.float64) * weight
        yield total / sum(weights)
