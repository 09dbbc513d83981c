"""How a classifier gets the hospitals' frequencies of labels, which gradients would find only slowly.

A table's adapter holds them as a tensor. Each site trains with its own, and averaging the adapters pools
them. In any other model, a site moves the untrained bias to its own, and training does the rest.

Shapes: N examples, S labels.
"""

from collections.abc import Mapping, Sequence

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import Tensors
from contracts.task.label_shares import LABEL_SHARES, MIN_SHARE

Shift = Mapping[str, Sequence[float]]
"""What is added to a bias, or to the first column of a matrix, by the tensor's name."""
_SCALING_STEPS = 200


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


def move_shares(adapter: Tensors, shares: Sequence[float]) -> Tensors:
    """Return an adapter with a voter's frequencies, so that a network is not refused for having others.

    Two labels' log odds move only halfway: the inputs may explain none of the difference, or all of it. That
    also leaves a rare outcome's swapped labels visible.
    """
    own_S = np.array(shares)
    if len(own_S) == 2:
        own_S = np.sqrt(own_S * adapter[LABEL_SHARES].clip(MIN_SHARE, 1))
        own_S /= own_S.sum()
    return {**adapter, LABEL_SHARES: own_S.astype(np.float32)}


def fit_offsets(logits_NS: NDArray[np.float64], shares: Sequence[float]) -> NDArray[np.float64]:
    """Return the offsets with which some logits' mean probabilities are these shares (iterative scaling)."""
    odds_NS, factors_S = (
        np.exp(logits_NS - logits_NS.max(axis=1, keepdims=True)) + MIN_SHARE,
        np.ones(len(shares)),
    )
    for _ in range(_SCALING_STEPS):
        factors_S = np.array(shares) / (odds_NS / (odds_NS @ factors_S)[:, None]).mean(axis=0)
    return np.log(factors_S)


def remove_offsets(adapter: Tensors, offsets_S: NDArray[np.float64]) -> Tensors:
    """Return a table's adapter that predicts with these offsets as it did without."""
    shares_S = adapter[LABEL_SHARES].clip(MIN_SHARE, 1) / np.exp(offsets_S)
    return {**adapter, LABEL_SHARES: (shares_S / shares_S.sum()).astype(np.float32)}


def average_shifts(shifts: Sequence[Shift], weights: Sequence[int]) -> Shift:
    """Return the weighted mean of the sites' shifts. A tensor that one leaves out is not shifted by it."""
    totals: dict[str, NDArray[np.float64]] = {}
    for shift, weight in zip(shifts, weights, strict=True):
        for name, values in shift.items():
            totals[name] = totals.get(name, 0) + np.array(values) * weight / sum(weights)
    return {name: each.tolist() for name, each in totals.items()}
