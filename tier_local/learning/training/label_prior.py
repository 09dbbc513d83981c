"""The start of a classifier's training: a site moves the untrained model to its own frequencies of labels.

Gradients would find them too, but slowly for a rare label, and few noisy steps would end far from them.
"""

from collections.abc import Mapping, Sequence

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import Tensors

Shift = Mapping[str, Sequence[float]]
"""What is added to a bias, or to the first column of a matrix, by the tensor's name."""


def compute_shares(counts_S: NDArray[np.float64], noise_std: float = 0) -> list[float]:
    """Return the labels' frequencies. None is 0, or below what the counts' noise could hide."""
    floored_S = np.maximum(counts_S, max(0.5, noise_std / 2))
    return list(map(float, floored_S / floored_S.sum()))


def apply_shift(adapter: Tensors, shift: Shift) -> Tensors:
    """Return a copy of an adapter with a shift added."""
    if not shift:
        return adapter
    tensors = dict(adapter)
    for name, values in shift.items():
        tensors[name] = tensor = tensors[name].copy()
        tensor.reshape(len(tensor), -1)[:, 0] += np.array(values, tensor.dtype)
    return tensors


def average_shifts(shifts: Sequence[Shift], weights: Sequence[int]) -> Shift:
    """Return the weighted mean of the sites' shifts. A tensor that one leaves out is not shifted by it."""
    totals: dict[str, NDArray[np.float64]] = {}
    for shift, weight in zip(shifts, weights, strict=True):
        for name, values in shift.items():
            totals[name] = totals.get(name, 0) + np.array(values) * weight / sum(weights)
    return {name: each.tolist() for name, each in totals.items()}
