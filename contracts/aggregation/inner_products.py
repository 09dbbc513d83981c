"""Gram matrices of the contributions' updates, from which norms and distances are derived.

Values are rounded to 20 bits and multiplied exactly (see ``exact_products``), and the partial sums are added
in a fixed order. Norms and distances are accurate to about 1e-6 of the longer update.

Shape suffixes: N contributions, B elements of a block, R rank of a module, S = N · R.
"""

import operator
from collections.abc import Iterable, Sequence
from functools import reduce

import numpy as np

from contracts.adapter.manifest import Tensors
from contracts.aggregation.blocks import Float64Array, blocks
from contracts.aggregation.exact_products import TERMS, product, round_to, rounding_unit, single_threaded_blas
from contracts.aggregation.factors import Stack, allocate_stack_buffers, factor_names


def factor_gram_matrix(adapters_N: Sequence[Tensors], parent: Tensors) -> Float64Array:
    """Return the (N, N) inner products of ``adapter - parent``, with all tensors flattened.

    Raises:
        NonFiniteError: An adapter contains NaN or infinity.
    """
    updates_NB, parent_B = np.empty((len(adapters_N), TERMS)), np.empty(TERMS)
    total_NN = np.zeros((len(adapters_N), len(adapters_N)))
    with np.errstate(invalid="ignore"), single_threaded_blas():
        for parent_row, *rows_N in blocks([parent, *adapters_N], TERMS):
            here_B, here_NB = parent_B[: parent_row.size], updates_NB[:, : parent_row.size]
            np.copyto(here_B, parent_row)
            for update_B, row in zip(here_NB, rows_N, strict=True):
                np.copyto(update_B, row)
            np.subtract(here_NB, here_B, out=here_NB)
            round_to(rounding_unit(here_NB, axis=1), here_NB)
            total_NN += product(here_NB, here_NB.T)
    return total_NN


def update_gram_matrix(adapters_N: Sequence[Tensors], parent: Tensors) -> Float64Array:
    """Return the (N, N) inner products of each adapter's LoRA updates B · A minus the parent's.

    The updates are never materialized: ⟨B₁A₁, B₂A₂⟩ is the sum of the elementwise product of the R × R
    matrices B₁ᵀB₂ and A₁A₂ᵀ.

    Raises:
        NonFiniteError: An adapter contains NaN or infinity.
        ValueError: The tensors are not LoRA factors.
    """
    # The parent comes last.
    points = [*adapters_N, parent]
    total = np.zeros((len(points), len(points)))
    buffer_a, buffer_b = allocate_stack_buffers(parent, len(points))
    with single_threaded_blas():
        for name_a, name_b in factor_names(parent.keys()):
            inputs = Stack([point[name_a] for point in points], buffer_a)
            outputs = Stack([point[name_b].T for point in points], buffer_b)
            for index in range(len(points)):
                rows, others = inputs.rows(index), slice(index * inputs.rank, None)
                products_RS = product(inputs.values_SD[rows], inputs.values_SD[others].T)
                products_RS *= product(outputs.values_SD[rows], outputs.values_SD[others].T)
                per_adapter = products_RS.reshape(inputs.rank, -1, inputs.rank).transpose(1, 0, 2)
                total[index, index:] += pairwise_sum(per_adapter.reshape(len(per_adapter), -1))
    total = np.triu(total) + np.triu(total, 1).T
    to_parent_N, from_parent = total[:-1, -1], total[-1, -1]
    products_NN: Float64Array = total[:-1, :-1] - to_parent_N[:, None] - to_parent_N + from_parent
    return products_NN


def squared_distances(products_NN: Float64Array) -> Float64Array:
    """Convert an (N, N) Gram matrix to the (N, N) pairwise squared distances."""
    squares_N = np.diag(products_NN)
    return np.maximum(squares_N[:, None] + squares_N - 2 * products_NN, 0)


def ordered_sum(values: Iterable[float]) -> float:
    """Add from left to right. ``sum`` compensates since Python 3.12, so its result depends on the version."""
    return reduce(operator.add, values, 0.0)


def neighbour_distances(products_NN: Float64Array) -> list[list[float]]:
    """Return each update's squared distances to the N − 1 others, ascending, given their Gram matrix."""
    rows = enumerate(squared_distances(products_NN))
    return [sorted(np.delete(row_N, index).tolist()) for index, row_N in rows]


def pairwise_sum(values: Float64Array) -> Float64Array:
    """Sum along the last axis in a fixed order, overwriting ``values``.

    Repeatedly adds the second half onto the first; an odd middle element is carried over. ``np.sum`` cannot
    be used, because its order depends on the machine.
    """
    length = values.shape[-1]
    while length > 1:
        half = (length + 1) // 2
        first = values[..., : length - half]
        np.add(first, values[..., half:length], out=first)
        length = half
    return values[..., 0]
