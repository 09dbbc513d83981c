"""Micro-averaged scores, which count facts instead of records, and the constant answer that does best.

A fact is a label, an entity, or a value in a JSON completion. A record's score comes with a weight, the
number of facts behind it. So a record without any adds nothing, and finding nothing has an F1 of 0.

Shapes: N records, F distinct facts, S slots, M facts of all records.
"""

import math
from collections.abc import Hashable, Iterator, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from tier_local.learning.training.task_model import Scores

FactSlots = Mapping[Hashable, Hashable]
"""A value for each slot. A field is a slot, and so is each possible label or item of a list."""

_MAX_CONSTANT_FACTS = 200


class Constant(NamedTuple):
    """An answer for all records, and the numerator and the denominator of its F1."""

    facts: FactSlots
    correct: float
    size: float

    @property
    def f1(self) -> float:
        """Its micro F1."""
        return self.correct / self.size if self.correct else 0.0


def name_weight(score: str) -> str:
    """Return the key of a score's weight in `Scores`."""
    return f"{score} weight"


def score_share(name: str, part: float, whole: float) -> dict[str, float]:
    """Return a share with its weight, or nothing if `whole` is 0."""
    return {name: part / whole, name_weight(name): whole} if whole else {}


def score_facts(correct: int, found: int, expected: int, prefix: str = "") -> dict[str, float]:
    """Return those of a record's F1, precision and recall that are defined, with their weights."""
    sizes = {"f1": (found + expected) / 2, "precision": found, "recall": expected}
    return {
        key: value
        for name, size in sizes.items()
        for key, value in score_share(prefix + name, correct, size).items()
    }


def average_score(scores: Sequence[Scores], name: str) -> float:
    """Return a score's weighted mean over the records that have it; NaN if none does."""
    key = name_weight(name)
    pairs = [(each[name], each.get(key, 1)) for each in scores if name in each]
    total = math.fsum(weight for _, weight in pairs)
    return math.fsum(value * weight for value, weight in pairs) / total if total else math.nan


def find_constants(references: Sequence[FactSlots], max_weight: float | None = None) -> Iterator[Constant]:
    """Yield the constant answer with the highest F1 for each number of facts, from none upwards.

    Each is an exact maximum over all possible answers of that size, which a private release relies on.

    Args:
        references: Each record's facts.
        max_weight: If given, a record weighs at most this much, and the sums are in units of it.
    """
    yield Constant({}, 0, 0)
    numbers: dict[tuple[Hashable, Hashable], int] = {}
    facts_M = [numbers.setdefault(fact, len(numbers)) for each in references for fact in each.items()]
    slots: dict[Hashable, int] = {}
    facts, slots_F = list(numbers), np.array([slots.setdefault(slot, len(slots)) for slot, _ in numbers])
    counts_N = np.array(list(map(len, references)))
    for size in range(1, min(len(slots), _MAX_CONSTANT_FACTS) + 1):
        weights_N = (size + counts_N) / 2
        scales_N = np.ones(len(counts_N)) if max_weight is None else 1 / np.maximum(weights_N, max_weight)
        gains_F = np.bincount(facts_M, scales_N.repeat(counts_N))
        order_F = np.argsort(-gains_F, kind="stable")
        _, firsts_S = np.unique(slots_F[order_F], return_index=True)
        chosen = order_F[np.sort(firsts_S)[:size]]
        yield Constant(
            dict(facts[at] for at in chosen), float(gains_F[chosen].sum()), float(weights_N @ scales_N)
        )


def find_best_constant(references: Sequence[FactSlots]) -> Constant:
    """Return the constant answer with the highest micro F1."""
    return max(find_constants(references), key=lambda each: each.f1)
