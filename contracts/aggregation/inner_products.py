"""Inner products between contributions' updates, from which lengths and distances follow.

Both kinds are made of exact products of numbers rounded to 20 bits (``exact_products``): a length or a
distance is right to about a millionth of the longer update. Exact sums are added one after the other.

Legend: N contributions, B elements of a block, R rank of a module, S = N · R.
"""

from collections.abc import Sequence

import numpy as np

from contracts.adapter.manifest import Tensors
from contracts.aggregation.blocks import Float64Array, blocks
from contracts.aggregation.exact_products import TERMS, product, round_to, rounding_unit, single_threaded_blas
from contracts.aggregation.factors import Stack, allocate_stack_buffers, factor_names


def factor_gram_matrix(adapters_N: Sequence[Tensors], parent: Tensors) -> Float64Array:
    """Σ (x − parent) · (y − parent) over all elements of each two of N adapters: (N, N).

    Raises:
        NonFiniteError: an adapter holds NaN or an infinity.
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
    """The same of the updates B · A less the parent's, which are never formed: (N, N).

    ⟨B₁A₁, B₂A₂⟩ is the sum of the elementwise product of B₁ᵀB₂ and A₁A₂ᵀ, which are as small as the rank.

    Raises:
        NonFiniteError: an adapter holds NaN or an infinity.
        ValueError: the tensors are not the factors of updates.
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
    """Of each two updates, from their inner products; (N, N)."""
    squares_N = np.diag(products_NN)
    return np.maximum(squares_N[:, None] + squares_N - 2 * products_NN, 0)


def pairwise_sum(values: Float64Array) -> Float64Array:
    """Sums along the last axis by one fixed tree, which overwrites the values.

    While more than one element is left, the second half is added onto the first; the middle one of an odd
    number waits. np.sum chooses its order by machine.
    """
    length = values.shape[-1]
    while length > 1:
        half = (length + 1) // 2
        first = values[..., : length - half]
        np.add(first, values[..., half:length], out=first)
        length = half
    return values[..., 0]
