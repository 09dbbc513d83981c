"""The factors of LoRA updates in an adapter's tensors, and many of them on top of one another.

A module's update is B · A (times the task's scale): ``NAME.lora_A.weight`` has shape (R, I),
``NAME.lora_B.weight`` (O, R). Legend: R rank, I inputs and O outputs of a module, N adapters, S = N · R.
"""

from collections.abc import Collection, Mapping, Sequence

import numpy as np

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.aggregation.blocks import Float64Array
from contracts.aggregation.exact_products import BITS, FLOAT64_BITS, product, round_to, rounding_unit

_A, _B = ".lora_A.weight", ".lora_B.weight"
_MAX_CUBED_RANKS = 1 << 29
"""Of all modules together. To fold a module takes time by the cube of its rank, also where its tensors are
tiny. So many take a minute for 16 proposals, and each voter folds them 17 times."""


def allocate_stack_buffers(tensors: Tensors, count: int) -> tuple[Float64Array, Float64Array]:
    """Room for stacks of so many A, and of so many B, of any module: new memory for each takes long."""
    names = factor_names(tensors.keys())
    return (
        np.empty(count * max(tensors[a].size for a, _ in names)),
        np.empty(count * max(tensors[b].size for _, b in names)),
    )


def factor_names(names: Collection[str]) -> list[tuple[str, str]]:
    """The names of each module's A and B, in the order of the tensors' names.

    Raises:
        ValueError: a tensor is no factor, or its other one is missing.
    """
    for name in names:
        other = name.removesuffix(_A) + _B if name.endswith(_A) else name.removesuffix(_B) + _A
        if other not in names:
            raise ValueError(f"tensor {name} is not one of two factors of a LoRA update")
    return [(name, name.removesuffix(_A) + _B) for name in sorted(names) if name.endswith(_A)]


def validate_lora_shapes(shapes: Mapping[str, tuple[int, ...]]) -> None:
    """Refuse tensors, given by their names and shapes, whose updates no round could fold.

    Raises:
        ValueError: they are not the factors of updates, or their ranks are too high.
    """
    modules = factor_names(shapes.keys())
    for a, b in modules:
        if len(shapes[a]) != 2 or len(shapes[b]) != 2 or shapes[a][0] != shapes[b][1]:
            raise ValueError(f"the shapes of {a} and {b} are not those of two factors of one update")
    if sum(shapes[a][0] ** 3 for a, _ in modules) > _MAX_CUBED_RANKS:
        raise ValueError(
            f"updates of {len(modules)} modules with such ranks take too long to fold; "
            "take a lower rank, fewer modules, or the space factors"
        )


class Stack:
    """N matrices of shape (R, D) on top of one another, each rounded for exact products."""

    def __init__(self, matrices_N: Sequence[FloatArray], buffer: Float64Array) -> None:
        """``buffer`` is one row of numbers, as many as there are or more, which the stack writes to.

        Raises:
            NonFiniteError: a matrix holds NaN or an infinity.
        """
        self.count = len(matrices_N)
        self.rank, columns = matrices_N[0].shape
        num_rows = self.count * self.rank
        self.values_SD: Float64Array = buffer[: num_rows * columns].reshape(num_rows, columns)
        self._units_S1: Float64Array = np.empty((self.count * self.rank, 1))
        # One after the other, so that each stays in the cache until it is rounded.
        for index, matrix_RD in enumerate(matrices_N):
            rows, unit = self.rows(index), rounding_unit(matrix_RD)
            np.copyto(self.values_SD[rows], matrix_RD)
            round_to(unit, self.values_SD[rows])
            self._units_S1[rows] = unit

    def rows(self, index: int) -> slice:
        """Where the matrix with this index is."""
        return slice(index * self.rank, (index + 1) * self.rank)

    def times(self, factor_QD: Float64Array) -> Float64Array:
        """factor · matrixᵀ for each matrix, of a factor with rounded rows: (Q, N, R)."""
        return product(factor_QD, self.values_SD.T).reshape(len(factor_QD), self.count, self.rank)

    def combined(self, coefficients_QNR: Float64Array) -> Float64Array:
        """Σ coefficients · matrix over the matrices: (Q, D). The coefficients are rounded for it."""
        coefficients_QS = coefficients_QNR.reshape(-1, self.count * self.rank) * self._units_S1[:, 0]
        # All of a row's terms count in one unit, so that their sum is exact too.
        bits = FLOAT64_BITS - BITS - (coefficients_QS.shape[1] - 1).bit_length()
        round_to(rounding_unit(coefficients_QS, bits, axis=1), coefficients_QS)
        coefficients_QS /= self._units_S1[:, 0]
        total_QD: Float64Array = coefficients_QS @ self.values_SD
        return total_QD
