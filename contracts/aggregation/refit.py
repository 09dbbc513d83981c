"""Approximation of a weighted sum of LoRA updates by one update of the same rank.

Averaging factors does not average updates: B₁A₁ + B₂A₂ ≠ (B₁ + B₂)(A₁ + A₂) / 2. The sum of N updates has
rank up to N · R, and this module fits rank-R factors to it by alternating least squares: one step for B and
one for A, starting from the parent's A. A contribution therefore counts only through its product B · A,
regardless of how its factors are scaled or whether it has unused rows.

Shape suffixes: N contributions, R rank, I inputs and O outputs of a module, S any other length.
"""

import math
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
from contracts.aggregation.spec import MILLION

DAMPING = 2.0**-24
"""Keeps the linear systems solvable; relative to a row's squared norm.

A row's component outside the span of the other rows has an effect once it exceeds 2^-12 of its length.
"""
_MIN_TERM_DAMPING = 2.0**-32
"""Limits the gain of `fit_a` to 2^15. It has little effect unless B's columns are shorter than 1e-4."""
MAX_PARALLEL_MODULES = 2
"""Worker threads. Each holds one module's factors of all contributions in float64."""

FloatDtype = np.dtype[np.float32] | np.dtype[np.float16]


def refit(
    adapters_N: Sequence[Tensors], coefficients_N: Sequence[float], parent: Tensors, ridge_millionths: int
) -> Iterator[NamedTensor]:
    """Yield rank-R LoRA factors that approximate Σ coefficient · B · A, sorted by tensor name.

    Each input tensor is read once. Values that overflow the dtype are clipped, so that one huge proposal
    cannot keep a round from finishing.

    Args:
        adapters_N: LoRA adapters with the parent's names and shapes.
        coefficients_N: Coefficient of each adapter's update.
        parent: The starting point. Rows that the updates do not determine keep its values.
        ridge_millionths: Penalty on A's distance from the parent's A, relative to the mean of diag(BᵀB).
            Without it, A moves far in directions where B is almost zero. That barely changes the model, but
            wastes the bits of a compressed proposal. With 0, a sum of rank at most R is reproduced to 1e-5.

    Raises:
        NonFiniteError: A contribution contains NaN or infinity.
        ValueError: The tensors are not LoRA factors.
    """
    coefficients_N1 = np.array(coefficients_N)[:, None]
    ridge = ridge_millionths / MILLION
    buffers: SimpleQueue[tuple[Float64Array, Float64Array]] = SimpleQueue()
    for _ in range(MAX_PARALLEL_MODULES):
        buffers.put(allocate_stack_buffers(parent, len(adapters_N) + 1))

    def refit_module(names: tuple[str, str]) -> list[NamedTensor]:
        a, b = names
        buffer_a, buffer_b = buffers.get()
        try:
            inputs = Stack([_initial_a(parent[a]), *(adapter[a] for adapter in adapters_N)], buffer_a)
            outputs = Stack([adapter[b].T for adapter in adapters_N], buffer_b)
            a_RI, b_RO = _best_factors(inputs, outputs, coefficients_N1, parent[b].dtype, ridge)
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


def fit_b(a_RI: FloatArray, b_OR: FloatArray, parent_a_RI: FloatArray) -> Float64Array:
    """Return one adapter's term of the B that ``refit`` finds, for a module with the factors A and B.

    The weighted mean of these terms equals that B, up to rounding that differs between machines.
    """
    start_RI = _initial_a(parent_a_RI).astype(np.float64)
    gram_RR = start_RI @ start_RI.T
    return b_OR @ _solve(gram_RR + _damping(gram_RR), start_RI @ a_RI.T).T


def fit_a(
    a_RI: FloatArray,
    b_OR: FloatArray,
    parent_a_RI: FloatArray,
    fitted_b_OR: FloatArray,
    ridge_millionths: int,
) -> Float64Array:
    """Return one adapter's term of the A that ``refit`` finds, given the weighted mean of ``fit_b``."""
    b_RO = fitted_b_OR.T.astype(np.float64)
    gram_RR = b_RO @ b_RO.T
    # The server chooses B. Without these two minimums, an ill-conditioned or tiny one could blow a site's
    # term up until it shows in the masked sum.
    damping_RR = _damping_with_ridge(gram_RR, max(ridge_millionths, 1) / MILLION)
    damping_RR += _MIN_TERM_DAMPING * np.eye(len(gram_RR))
    coefficients_RS = _solve(gram_RR + damping_RR, np.hstack([damping_RR, b_RO @ b_OR]))
    fitted_RI: Float64Array = coefficients_RS @ np.vstack([_initial_a(parent_a_RI), a_RI])
    return fitted_RI


def _best_factors(
    inputs: Stack, outputs: Stack, coefficients_N1: Float64Array, dtype_b: FloatDtype, ridge: float
) -> tuple[Float64Array, Float64Array]:
    """Return a module's fitted A and Bᵀ. The first matrix of ``inputs`` is the starting A."""
    a_RI = inputs.values_SD[inputs.rows(0)]
    products_RNR = inputs.times(a_RI)
    gram_RR, of_inputs_RNR = products_RNR[:, 0], products_RNR[:, 1:]
    b_RO = outputs.combined(_solve(gram_RR + _damping(gram_RR), coefficients_N1 * of_inputs_RNR))
    # Fit A to B after rounding B to its stored dtype.
    b_RO = _cast(b_RO, dtype_b).astype(np.float64)
    round_to(rounding_unit(b_RO, axis=1), b_RO)
    gram_RR = product(b_RO, b_RO.T)
    damping_RR = _damping_with_ridge(gram_RR, ridge)
    # Damp towards the current A rather than 0, so that unused rows keep their values and stay trainable.
    right_RNR = np.concatenate([damping_RR[:, None], coefficients_N1 * outputs.times(b_RO)], axis=1)
    return inputs.combined(_solve(gram_RR + damping_RR, right_RNR)), b_RO


def _initial_a(a_RI: FloatArray) -> FloatArray:
    """Return the parent's A, with zero rows (which could never change) set to ±1/√I Hadamard rows."""
    unused_R = np.logical_not(a_RI.any(axis=1, keepdims=True))
    if not unused_R.any():
        return a_RI
    rank, inputs = a_RI.shape
    odd_RI = np.bitwise_count(np.arange(rank)[:, None] & np.arange(inputs)) & 1
    return _cast(np.where(unused_R, np.where(odd_RI, -1, 1) / np.sqrt(inputs), a_RI), a_RI.dtype)


def _damping(gram_RR: Float64Array) -> Float64Array:
    return np.diag(DAMPING * np.diag(gram_RR) + np.finfo(np.float64).tiny)


def _damping_with_ridge(gram_RR: Float64Array, ridge: float) -> Float64Array:
    # fsum rounds once, so it is the same on every machine.
    mean_square = math.fsum(np.diag(gram_RR)) / len(gram_RR)
    return _damping(gram_RR) + ridge * mean_square * np.eye(len(gram_RR))


def _solve(matrix_RR: Float64Array, right_RNR: Float64Array) -> Float64Array:
    """Solve a symmetric positive definite system by elementwise, reproducible Gauss-Jordan."""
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
    # Turn −0 into +0.
    tensor += 0.0
    return tensor
