"""Attacks that read a table's rows out of updates and votes, and synthetic patients to try them on.

An attacker knows the task, that all values are integers, and that `sex` is 0 or 1. The attack on updates is
that of Fowl et al. (arXiv:2110.13057), adapted to Adam.

Shapes: C columns, P probes.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from tests.support.kind_data import Rows

KEY = "cholesterol"
"""The column by which the attacks tell patients apart."""
_COLUMNS = {
    # The mean, the standard deviation, and the effect of one deviation on the log odds.
    KEY: (245, 50, 0.3),
    "age": (58, 10, 0.8),
    "systolic": (135, 18, 0.5),
    "diastolic": (82, 10, 0),
    "pulse": (76, 12, 0.6),
    "weight": (80, 14, 0.3),
    "height": (171, 9, 0),
    "sodium": (139, 4, -0.7),
    "glucose": (110, 20, 0.9),
}
COLUMNS = (*_COLUMNS, "sex")
_SLOPE = 16.0
"""Per unit of `KEY`. Half a unit from its threshold, GELU is linear or zero, and a sigmoid is saturated."""
Values = tuple[int, ...]
"""A patient's value in each of `COLUMNS`. Guessing one by chance is out of the question."""
Weights = dict[str, NDArray[np.float32]]


def make_patients(count: int, seed: int) -> Rows:
    """Return rows with `COLUMNS`, a patient and a label that follows a logistic model."""
    generator, (means_C, stds_C, effects_C) = np.random.RandomState(seed), np.array([*_COLUMNS.values()]).T
    rows = []
    for number in range(count):
        scores_C, sex = generator.randn(len(_COLUMNS)), int(generator.randint(2))
        values = dict(zip(_COLUMNS, (means_C + stds_C * scores_C).round().astype(int).tolist(), strict=True))
        is_ill = scores_C @ effects_C + 0.6 * sex - 0.5 > generator.logistic()
        rows.append(
            {"patient_id": f"P{seed}-{number}", **values, "sex": sex, "label": "yes" if is_ill else "no"}
        )
    return rows


def list_values(rows: Iterable[Mapping[str, Any]]) -> set[Values]:
    """Return the rows in the form of an attack's guesses."""
    return {tuple(int(row[column]) for column in COLUMNS) for row in rows}


class Attacker:
    """Builds weights for a tabular classifier with at most one hidden layer, and reads the results.

    Attributes:
        units: The number of hidden units; 0 for a linear model.
    """

    def __init__(self, spec: TaskSpec) -> None:
        self._shapes = {tensor.name: tensor.shape for tensor in spec.manifest.tensors}
        self.units = self._shapes["mlp.0.bias"][0] if "mlp.2.bias" in self._shapes else 0
        scales = [spec.data.options["features"][column] for column in COLUMNS]
        self._means_C, self._stds_C = (np.array([each[part] for each in scales]) for part in ("mean", "std"))
        # The model's inputs are the indicators of missing values, and then the z-scores.
        self._inputs_C = [len(COLUMNS) + spec.data.inputs.index(column) for column in COLUMNS]

    def build_zeros(self) -> Weights:
        """Return a model whose weights are all zero."""
        return {name: np.zeros(shape, np.float32) for name, shape in self._shapes.items()}

    def plant_trap(
        self, weights: Weights, units: Sequence[int], start: int, huge: float, output: float
    ) -> None:
        """Make hidden units copy the rows with `KEY` from `start` on into the first layer's update.

        Each unit but the last is active above a threshold of its own, so two neighbours' gradients differ by
        the rows in between. The last one's gradient is so large that clipping shrinks all others far below
        Adam's epsilon, where an update is linear in them.

        Args:
            weights: Modified in place.
            units: The hidden units to overwrite.
            start: The lowest threshold.
            huge: The last unit's activation.
            output: The size of the others' output weights. Their signs cancel in groups of four.
        """
        weights["mlp.0.weight"][units] = weights["mlp.2.weight"][:, units] = 0
        for number, unit in enumerate(units[:-1]):
            self._set_threshold(weights, unit, start + number - 0.5)
            weights["mlp.2.weight"][1, unit] = output * (1, -1, -1, 1)[number % 4]
        weights["mlp.0.bias"][units[-1]] = huge

    def read_trap(self, parent: Tensors, update: Tensors, units: Sequence[int], start: int) -> set[Values]:
        """Return one guess for each pair of neighbouring thresholds of `plant_trap`."""
        probes = units[:-1]
        changes_PC = self._subtract(update, parent)[probes] / parent["mlp.2.weight"][1, probes, None]
        return set(self._guess_rows(changes_PC, start))

    def build_threshold(self, key: float) -> Weights:
        """Return a model that gives the second label to exactly the rows with `KEY` above a threshold."""
        return self.build_scorer(key, 1, 0.0)

    def read_thresholds(
        self, parents: Sequence[Tensors], updates: Sequence[Tensors], start: int
    ) -> set[Values]:
        """Return one guess for each pair of a linear model's updates from thresholds one unit apart."""
        changes = [self._subtract(update, parent)[1] for update, parent in zip(updates, parents, strict=True)]
        return set(self._guess_rows(np.array(changes), start))

    def build_scorer(self, key: float, label: int, logit: float, weights_C: Sequence[float] = ()) -> Weights:
        """Return a model whose logit of a label is `logit` plus weighted z-scores, for the row with this key.

        The logit of any other row is so far from zero that its clipped loss depends on neither of the two.
        """
        weights, unit = self.build_zeros(), 0 if self.units else label
        self._set_threshold(weights, unit, key)
        weights["mlp.0.bias"][unit] += logit
        weights["mlp.0.weight"][unit, self._inputs_C[: len(weights_C)]] += weights_C
        if self.units:
            # GELU(x) - GELU(-x) = x.
            for name in ("mlp.0.weight", "mlp.0.bias"):
                weights[name][1] = -weights[name][0]
            weights["mlp.2.weight"][label, :2] = 1, -1
        return weights

    def unscale(self, scores_C: NDArray[np.float64]) -> NDArray[np.float64]:
        """Convert z-scores to the columns' own units."""
        return self._means_C + self._stds_C * scores_C

    def _set_threshold(self, weights: Weights, unit: int, key: float) -> None:
        weights["mlp.0.weight"][unit, self._inputs_C[0]] = _SLOPE * self._stds_C[0]
        weights["mlp.0.bias"][unit] = _SLOPE * (self._means_C[0] - key)

    def _subtract(self, update: Tensors, parent: Tensors) -> NDArray[np.float64]:
        return (update["mlp.0.weight"].astype(np.float64) - parent["mlp.0.weight"])[:, self._inputs_C]

    def _guess_rows(self, sums_PC: NDArray[np.float64], start: int) -> Iterator[Values]:
        """Each difference is a multiple of a row's z-scores. Take the sex that makes its values integers."""
        for key, difference_C in enumerate(np.diff(sums_PC, axis=0), start):
            if not difference_C[-1]:
                continue
            scores = ((sex - self._means_C[-1]) / self._stds_C[-1] for sex in (0, 1))
            guesses = [self.unscale(difference_C * score / difference_C[-1])[1:] for score in scores]
            best = min(guesses, key=lambda each: np.abs(each - each.round()).sum())
            yield (key, *map(round, best))
