"""LoRA adapters of another rank than the task's, brought to it.

Where updates are folded, and not factors, a network whose machine is small may train fewer rows, and one that
trains new rows beside those of the parent may have more.
"""

from collections.abc import Mapping

import numpy as np

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.aggregation.factors import factor_names
from contracts.aggregation.refit import refit


def match_parent_rank(parent: Tensors, tensors: Tensors) -> Tensors:
    """The same updates in the shapes of ``parent``.

    Rows and columns that are missing become zeros, which changes no update; of more rows than the parent's
    the best factors of its rank are taken (``refit``). What does not fit the parent's modules comes back as
    it is, for the manifest to refuse.
    """
    names = factor_names(parent.keys())
    if tensors.keys() != parent.keys() or not all(_shapes_match(parent, tensors, *pair) for pair in names):
        return tensors
    rank = max(parent[a].shape[0] for a, _ in names)
    starts = range(0, max(tensors[a].shape[0] for a, _ in names), rank)
    slices = [_rank_slice(parent, tensors, names, start) for start in starts]
    return slices[0] if len(slices) == 1 else dict(refit(slices, [1.0] * len(slices), parent))


def _shapes_match(parent: Tensors, tensors: Tensors, a: str, b: str) -> bool:
    if tensors[a].ndim != 2 or tensors[b].ndim != 2:
        return False
    (rank, inputs), (outputs, same_rank) = tensors[a].shape, tensors[b].shape
    return (inputs, outputs, rank) == (parent[a].shape[1], parent[b].shape[0], same_rank)


def _rank_slice(
    parent: Tensors, tensors: Tensors, names: list[tuple[str, str]], start: int
) -> Mapping[str, FloatArray]:
    """As many rows of each A and columns of each B as the parent has, from ``start`` on."""
    result = {name: np.zeros_like(tensor) for name, tensor in parent.items()}
    for a, b in names:
        rows = tensors[a][start : start + len(parent[a])]
        result[a][: len(rows)] = rows
        result[b][:, : len(rows)] = tensors[b][:, start : start + len(parent[a])]
    return result
