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

from contracts.adapter.manifest import FloatArray, NamedTensor, Tensors
from contracts.aggregation.blocks import Float64Array
from contracts.aggregation.exact_products import product, round_to, rounding_unit, single_threaded_blas
from contracts.aggregation.factors import Stack, allocate_stack_buffers, factor_names

DAMPING = 2.0**-24
"""Of a row's square. What a row has outside the span of the others counts from 2^-12 of its length on."""
MAX_PARALLEL_MODULES = 2
"""A thread for each, with one module's factors of all contributions in float64."""

FloatDtype = np.dtype[np.float32] | np.dtype[np.float16]


def refit(
    adapters_N: Sequence[Tensors], coefficients_N: Sequence[float], parent: Tensors
) -> Iterator[NamedTensor]:
    """The tensors of Σ coefficient · update by name, in the order of names, one module after the other.

    A sum whose rank is no higher than one update's is met but for 1e-5 of its norm, that of one contribution
    too. What the updates do not settle stays as it is in the parent. Each tensor is read once. Numbers that
    the dtype has no room for become its greatest: else one huge proposal could keep a round from its end.

    Raises:
        NonFiniteError: a contribution holds NaN or an infinity.
        ValueError: the tensors are not the factors of updates.
    """
    coefficients_N1 = np.array(coefficients_N)[:, None]
    buffers: SimpleQueue[tuple[Float64Array, Float64Array]] = SimpleQueue()
    for _ in range(MAX_PARALLEL_MODULES):
        buffers.put(allocate_stack_buffers(parent, len(adapters_N) + 1))

    def refit_module(names: tuple[str, str]) -> list[NamedTensor]:
        a, b = names
        buffer_a, buffer_b = buffers.get()
        try:
            inputs = Stack([_initial_a(parent[a]), *(adapter[a] for adapter in adapters_N)], buffer_a)
            outputs = Stack([adapter[b].T for adapter in adapters_N], buffer_b)
            a_RI, b_RO = _best_factors(inputs, outputs, coefficients_N1, parent[b].dtype)
            return [(a, _cast(a_RI, parent[a].dtype)), (b, _cast(b_RO.T, parent[b].dtype))]
        finally:
            buffers.put((buffer_a, buffer_b))

    pending: deque[Future[list[NamedTensor]]] = deque()
    with single_threaded_blas(), ThreadPoolExecutor(MAX_PARALLEL_MODULES) as pool:
        for names in factor_names(parent.keys()):
            pending.append(pool.submit(refit_module, names))
            if len(pending) > MAX_PARALLEL_MODULES:
                yield from pending.popleft().result()
        while pending:
            yield from pending.popleft().result()


def _best_factors(
    inputs: Stack, outputs: Stack, coefficients_N1: Float64Array, dtype_b: FloatDtype
) -> tuple[Float64Array, Float64Array]:
    """A and Bᵀ of a module; the first of ``inputs`` is the A to start from."""
    a_RI = inputs.values_SD[inputs.rows(0)]
    products_RNR = inputs.times(a_RI)
    gram_RR, of_inputs_RNR = products_RNR[:, 0], products_RNR[:, 1:]
    b_RO = outputs.combined(_solve(gram_RR + _damping(gram_RR), coefficients_N1 * of_inputs_RNR))
    # A is fitted to B as it is stored.
    b_RO = _cast(b_RO, dtype_b).astype(np.float64)
    round_to(rounding_unit(b_RO, axis=1), b_RO)
    gram_RR = product(b_RO, b_RO.T)
    damping_RR = _damping(gram_RR)
    # Damped towards the A that is there, not towards 0: rows that nothing depends on stay and can learn.
    right_RNR = np.concatenate([damping_RR[:, None], coefficients_N1 * outputs.times(b_RO)], axis=1)
    return inputs.combined(_solve(gram_RR + damping_RR, right_RNR)), b_RO


def _initial_a(a_RI: FloatArray) -> FloatArray:
    """The parent's A, with ±1/√I as in a Hadamard matrix in its rows of zeros, which lead nowhere."""
    unused_R = np.logical_not(a_RI.any(axis=1, keepdims=True))
    if not unused_R.any():
        return a_RI
    rank, inputs = a_RI.shape
    odd_RI = np.bitwise_count(np.arange(rank)[:, None] & np.arange(inputs)) & 1
    return _cast(np.where(unused_R, np.where(odd_RI, -1, 1) / np.sqrt(inputs), a_RI), a_RI.dtype)


def _damping(gram_RR: Float64Array) -> Float64Array:
    return np.diag(DAMPING * np.diag(gram_RR) + np.finfo(np.float64).tiny)


def _solve(matrix_RR: Float64Array, right_RNR: Float64Array) -> Float64Array:
    """matrix⁻¹ · right by Gauss-Jordan, on single elements; the matrix is symmetric and positive definite."""
    rank = len(matrix_RR)
    both_RS = np.concatenate([matrix_RR, right_RNR.reshape(rank, -1)], axis=1)
    for row in range(rank):
        pivot_S = both_RS[row] / both_RS[row, row]
        both_RS -= both_RS[:, row, None] * pivot_S
        both_RS[row] = pivot_S
    return both_RS[:, rank:].reshape(right_RNR.shape)


def _cast(values: Float64Array, dtype: FloatDtype) -> FloatArray:
    greatest = np.finfo(dtype).max
    tensor = cast(FloatArray, np.clip(values, -greatest, greatest).astype(dtype, order="C"))
    # No zero has a sign.
    tensor += 0.0
    return tensor
