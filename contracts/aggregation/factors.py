"""Helpers for the LoRA factors in an adapter.

A module's update is B · A, times the task's scale. ``NAME.lora_A.weight`` has shape (R, I) and
``NAME.lora_B.weight`` has shape (O, R).

Shape suffixes: R rank, I inputs, O outputs, D either I or O, N adapters, S = N · R, Q rows of an operand.
"""

from collections.abc import Collection, Mapping, Sequence

import numpy as np

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.aggregation.blocks import Float64Array
from contracts.aggregation.exact_products import BITS, FLOAT64_BITS, product, round_to, rounding_unit

_A, _B = ".lora_A.weight", ".lora_B.weight"
_MAX_CUBED_RANKS = 1 << 29
"""Limit on the sum of rank³ over all modules.

Refitting a module takes O(rank³) time even if its tensors are tiny. At the limit, 16 proposals take a minute,
and each voter also refits every proposal by itself.
"""


def allocate_stack_buffers(tensors: Tensors, count: int) -> tuple[Float64Array, Float64Array]:
    """Allocate float64 buffers for stacking ``count`` A factors and ``count`` B factors of any module.

    The buffers are reused across modules, because allocating fresh memory for each is slow.
    """
    names = factor_names(tensors.keys())
    return (
        np.empty(count * max(tensors[a].size for a, _ in names)),
        np.empty(count * max(tensors[b].size for _, b in names)),
    )


def factor_names(names: Collection[str]) -> list[tuple[str, str]]:
    """Return the ``(A, B)`` tensor names of each LoRA module, sorted by name.

    Raises:
        ValueError: A tensor is not a LoRA factor, or its counterpart is missing.
    """
    for name in names:
        other = name.removesuffix(_A) + _B if name.endswith(_A) else name.removesuffix(_B) + _A
        if other not in names:
            raise ValueError(f"tensor {name} is not part of a lora_A/lora_B pair")
    return [(name, name.removesuffix(_A) + _B) for name in sorted(names) if name.endswith(_A)]


def validate_lora_shapes(shapes: Mapping[str, tuple[int, ...]]) -> None:
    """Check that tensors with these names and shapes can be aggregated as LoRA products B · A.

    Raises:
        ValueError: They are not pairs of LoRA factors, or their ranks are too high.
    """
    modules = factor_names(shapes.keys())
    for a, b in modules:
        if len(shapes[a]) != 2 or len(shapes[b]) != 2 or shapes[a][0] != shapes[b][1]:
            raise ValueError(f"the shapes of {a} and {b} must be (rank, inputs) and (outputs, rank)")
    if sum(shapes[a][0] ** 3 for a, _ in modules) > _MAX_CUBED_RANKS:
        raise ValueError(
            f"the ranks of these {len(modules)} modules are too high to aggregate as updates; "
            "use a lower rank, fewer target_modules, or aggregation space 'factors'"
        )


class Stack:
    """N matrices of shape (R, D), rounded for exact products and stacked into shape (S, D).

    Args:
        matrices_N: The matrices.
        buffer: A 1-D float64 array of at least S · D elements, which the stack overwrites.

    Raises:
        NonFiniteError: A matrix contains NaN or infinity.
    """

    def __init__(self, matrices_N: Sequence[FloatArray], buffer: Float64Array) -> None:
        self.count = len(matrices_N)
        self.rank, columns = matrices_N[0].shape
        num_rows = self.count * self.rank
        self.values_SD: Float64Array = buffer[: num_rows * columns].reshape(num_rows, columns)
        self._units_S1: Float64Array = np.empty((self.count * self.rank, 1))
        # Copy and round one matrix at a time, while it is still in the cache.
        for index, matrix_RD in enumerate(matrices_N):
            rows, unit = self.rows(index), rounding_unit(matrix_RD)
            np.copyto(self.values_SD[rows], matrix_RD)
            round_to(unit, self.values_SD[rows])
            self._units_S1[rows] = unit

    def rows(self, index: int) -> slice:
        """Return the slice of rows that the ``index``-th of the vertically stacked matrices occupies."""
        return slice(index * self.rank, (index + 1) * self.rank)

    def times(self, factor_QD: Float64Array) -> Float64Array:
        """Multiply a (Q, D) matrix by the transpose of each of the N stacked (R, D) matrices, reproducibly.

        Args:
            factor_QD: The left operand, already rounded with ``round_to``.

        Returns:
            The N products, shape (Q, N, R).
        """
        return product(factor_QD, self.values_SD.T).reshape(len(factor_QD), self.count, self.rank)

    def combined(self, coefficients_QNR: Float64Array) -> Float64Array:
        """Return the (Q, D) sum of ``coefficients_QNR[:, n] @ matrix_n`` over the N stacked (R, D) matrices.

        The coefficients are rounded first, so that the sum is exact and the same on every machine.
        """
        coefficients_QS = coefficients_QNR.reshape(-1, self.count * self.rank) * self._units_S1[:, 0]
        # Give all terms of a row the same unit, so that their sum is exact too.
        bits = FLOAT64_BITS - BITS - (coefficients_QS.shape[1] - 1).bit_length()
        round_to(rounding_unit(coefficients_QS, bits, axis=1), coefficients_QS)
        coefficients_QS /= self._units_S1[:, 0]
        total_QD: Float64Array = coefficients_QS @ self.values_SD
        return total_QD
