"""A sum of LoRA updates as one update of the same rank.

The mean of factors is not the mean of updates: B₁A₁ + B₂A₂ is not (B₁ + B₂)(A₁ + A₂) / 2. The sum of N
updates has a rank of up to N · R; its best factors of rank R are looked for by alternating least squares,
one step for B and one for A, from the parent's A on. So a contribution counts by its update alone: its
factors may have any scale, and rows that it does not use.

Legend: N contributions, R rank, I inputs and O outputs of a module, S some other length.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from queue import SimpleQueue
from typing import cast

import numpy as np

from contracts.adapter.manifest import FloatArray, Named, Tensors
from contracts.aggregation.blocks import Wide
from contracts.aggregation.exact_products import blas_in_one_thread, product, round_to, unit_of
from contracts.aggregation.factors import Stack, factor_names, rooms_for

DAMPING = 2.0**-24
"""Of a row's square. What a row has outside the span of the others counts from 2^-12 of its length on."""
MODULES_AT_A_TIME = 2
"""A thread for each, with one module's factors of all contributions in float64."""

FloatDtype = np.dtype[np.float32] | np.dtype[np.float16]


def refit(adapters_N: Sequence[Tensors], coefficients_N: Sequence[float], parent: Tensors) -> Iterator[Named]:
    """The tensors of Σ coefficient · update by name, in the order of names, one module after the other.

    A sum whose rank is no higher than one update's is met but for 1e-5 of its norm, that of one contribution
    too. What the updates do not settle stays as it is in the parent. Each tensor is read once. Numbers that
    the dtype has no room for become its greatest: else one huge proposal could keep a round from its end.

    Raises:
        NotFinite: a contribution holds NaN or an infinity.
        ValueError: the tensors are not the factors of updates.
    """
    coefficients_N1 = np.array(coefficients_N)[:, None]
    rooms: SimpleQueue[tuple[Wide, Wide]] = SimpleQueue()
    for _ in range(MODULES_AT_A_TIME):
        rooms.put(rooms_for(parent, len(adapters_N) + 1))

    def fold(names: tuple[str, str]) -> list[Named]:
        a, b = names
        room_a, room_b = rooms.get()
        try:
            inputs = Stack([_start(parent[a]), *(adapter[a] for adapter in adapters_N)], room_a)
            outputs = Stack([adapter[b].T for adapter in adapters_N], room_b)
            a_RI, b_RO = _best_factors(inputs, outputs, coefficients_N1, parent[b].dtype)
            return [(a, _cast(a_RI, parent[a].dtype)), (b, _cast(b_RO.T, parent[b].dtype))]
        finally:
            rooms.put((room_a, room_b))

    folding: deque[Future[list[Named]]] = deque()
    with blas_in_one_thread(), ThreadPoolExecutor(MODULES_AT_A_TIME) as pool:
        for names in factor_names(parent.keys()):
            folding.append(pool.submit(fold, names))
            if len(folding) > MODULES_AT_A_TIME:
                yield from folding.popleft().result()
        while folding:
            yield from folding.popleft().result()


def _best_factors(
    inputs: Stack, outputs: Stack, coefficients_N1: Wide, dtype_b: FloatDtype
) -> tuple[Wide, Wide]:
    """A and Bᵀ of a module; the first of ``inputs`` is the A to start from."""
    a_RI = inputs.values_SD[inputs.rows(0)]
    products_RNR = inputs.times(a_RI)
    gram_RR, of_inputs_RNR = products_RNR[:, 0], products_RNR[:, 1:]
    b_RO = outputs.combined(_solved(gram_RR + _damping(gram_RR), coefficients_N1 * of_inputs_RNR))
    # A is fitted to B as it is stored.
    b_RO = _cast(b_RO, dtype_b).astype(np.float64)
    round_to(unit_of(b_RO, axis=1), b_RO)
    gram_RR = product(b_RO, b_RO.T)
    damping_RR = _damping(gram_RR)
    # Damped towards the A that is there, not towards 0: rows that nothing depends on stay and can learn.
    right_RNR = np.concatenate([damping_RR[:, None], coefficients_N1 * outputs.times(b_RO)], axis=1)
    return inputs.combined(_solved(gram_RR + damping_RR, right_RNR)), b_RO


def _start(a_RI: FloatArray) -> FloatArray:
    """The parent's A, with ±1/√I as in a Hadamard matrix in its rows of zeros, which lead nowhere."""
    unused_R = np.logical_not(a_RI.any(axis=1, keepdims=True))
    if not unused_R.any():
        return a_RI
    rank, inputs = a_RI.shape
    odd_RI = np.bitwise_count(np.arange(rank)[:, None] & np.arange(inputs)) & 1
    return _cast(np.where(unused_R, np.where(odd_RI, -1, 1) / np.sqrt(inputs), a_RI), a_RI.dtype)


def _damping(gram_RR: Wide) -> Wide:
    return np.diag(DAMPING * np.diag(gram_RR) + np.finfo(np.float64).tiny)


def _solved(matrix_RR: Wide, right_RNR: Wide) -> Wide:
    """matrix⁻¹ · right by Gauss-Jordan, on single elements; the matrix is symmetric and positive definite."""
    rank = len(matrix_RR)
    both_RS = np.concatenate([matrix_RR, right_RNR.reshape(rank, -1)], axis=1)
    for row in range(rank):
        pivot_S = both_RS[row] / both_RS[row, row]
        both_RS -= both_RS[:, row, None] * pivot_S
        both_RS[row] = pivot_S
    return both_RS[:, rank:].reshape(right_RNR.shape)


def _cast(values: Wide, dtype: FloatDtype) -> FloatArray:
    greatest = np.finfo(dtype).max
    tensor = cast(FloatArray, np.clip(values, -greatest, greatest).astype(dtype, order="C"))
    # No zero has a sign.
    tensor += 0.0
    return tensor
