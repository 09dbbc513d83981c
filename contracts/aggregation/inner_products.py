"""Inner products between contributions' updates, from which lengths and distances follow.

Both kinds are made of exact products of numbers rounded to 20 bits (``exact_products``): a length or a
distance is right to about a millionth of the longer update. Exact sums are added one after the other.

Legend: N contributions, B elements of a block, R rank of a module, S = N · R.
"""

from collections.abc import Sequence

import numpy as np

from contracts.adapter.manifest import Tensors
from contracts.aggregation.blocks import Wide, blocks
from contracts.aggregation.exact_products import TERMS, blas_in_one_thread, product, round_to, unit_of
from contracts.aggregation.factors import Stack, factor_names, rooms_for


def of_factors(adapters_N: Sequence[Tensors], parent: Tensors) -> Wide:
    """Σ (x − parent) · (y − parent) over all elements of each two of N adapters: (N, N).

    Raises:
        NotFinite: an adapter holds NaN or an infinity.
    """
    updates_NB, parent_B = np.empty((len(adapters_N), TERMS)), np.empty(TERMS)
    total_NN = np.zeros((len(adapters_N), len(adapters_N)))
    with np.errstate(invalid="ignore"), blas_in_one_thread():
        for parent_row, *rows_N in blocks([parent, *adapters_N], TERMS):
            here_B, here_NB = parent_B[: parent_row.size], updates_NB[:, : parent_row.size]
            np.copyto(here_B, parent_row)
            for update_B, row in zip(here_NB, rows_N, strict=True):
                np.copyto(update_B, row)
            np.subtract(here_NB, here_B, out=here_NB)
            round_to(unit_of(here_NB, axis=1), here_NB)
            total_NN += product(here_NB, here_NB.T)
    return total_NN


def of_updates(adapters_N: Sequence[Tensors], parent: Tensors) -> Wide:
    """The same of the updates B · A less the parent's, which are never formed: (N, N).

    ⟨B₁A₁, B₂A₂⟩ is the sum of the elementwise product of B₁ᵀB₂ and A₁A₂ᵀ, which are as small as the rank.

    Raises:
        NotFinite: an adapter holds NaN or an infinity.
        ValueError: the tensors are not the factors of updates.
    """
    # The parent comes last.
    points = [*adapters_N, parent]
    total = np.zeros((len(points), len(points)))
    room_a, room_b = rooms_for(parent, len(points))
    with blas_in_one_thread():
        for name_a, name_b in factor_names(parent.keys()):
            inputs = Stack([point[name_a] for point in points], room_a)
            outputs = Stack([point[name_b].T for point in points], room_b)
            for index in range(len(points)):
                rows, others = inputs.rows(index), slice(index * inputs.rank, None)
                products_RS = product(inputs.values_SD[rows], inputs.values_SD[others].T)
                products_RS *= product(outputs.values_SD[rows], outputs.values_SD[others].T)
                of_each = products_RS.reshape(inputs.rank, -1, inputs.rank).transpose(1, 0, 2)
                total[index, index:] += halved(of_each.reshape(len(of_each), -1))
    total = np.triu(total) + np.triu(total, 1).T
    to_parent_N, from_parent = total[:-1, -1], total[-1, -1]
    products_NN: Wide = total[:-1, :-1] - to_parent_N[:, None] - to_parent_N + from_parent
    return products_NN


def squared_distances(products_NN: Wide) -> Wide:
    """Of each two updates, from their inner products; (N, N)."""
    squares_N = np.diag(products_NN)
    return np.maximum(squares_N[:, None] + squares_N - 2 * products_NN, 0)


def halved(values: Wide) -> Wide:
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
