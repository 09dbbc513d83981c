"""Conversion of LoRA adapters to the task's rank.

When aggregating in the ``updates`` space, a network with little memory may train a lower rank, and one that
adds rows to the parent's may train a higher rank.
"""

from collections.abc import Mapping

import numpy as np

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.aggregation.factors import factor_names
from contracts.aggregation.refit import refit


def match_parent_rank(parent: Tensors, tensors: Tensors) -> Tensors:
    """Convert the LoRA factors in ``tensors`` to the shapes of ``parent``.

    A lower rank is padded with zeros, which leaves the updates unchanged. A higher rank is approximated with
    ``refit``. Tensors that do not match the parent's modules are returned unchanged, for the manifest check
    to reject.
    """
    names = factor_names(parent.keys())
    if tensors.keys() != parent.keys() or not all(_shapes_match(parent, tensors, *pair) for pair in names):
        return tensors
    rank = max(parent[a].shape[0] for a, _ in names)
    starts = range(0, max(tensors[a].shape[0] for a, _ in names), rank)
    slices = [_rank_slice(parent, tensors, names, start) for start in starts]
    if len(slices) == 1:
        return slices[0]
    return dict(refit(slices, [1.0] * len(slices), parent, ridge_millionths=0))


def _shapes_match(parent: Tensors, tensors: Tensors, a: str, b: str) -> bool:
    if tensors[a].ndim != 2 or tensors[b].ndim != 2:
        return False
    (rank, inputs), (outputs, same_rank) = tensors[a].shape, tensors[b].shape
    return (inputs, outputs, rank) == (parent[a].shape[1], parent[b].shape[0], same_rank)


def _rank_slice(
    parent: Tensors, tensors: Tensors, names: list[tuple[str, str]], start: int
) -> Mapping[str, FloatArray]:
    """Return a parent-sized slice of the rank dimension from ``start``, padded with zeros."""
    result = {name: np.zeros_like(tensor) for name, tensor in parent.items()}
    for a, b in names:
        rows = tensors[a][start : start + len(parent[a])]
        result[a][: len(rows)] = rows
        result[b][:, : len(rows)] = tensors[b][:, start : start + len(parent[a])]
    return result
