"""Synthetic learning curves with realistic noise, for the error rates of `contracts.quality`.

`python -m tests.support.quality_curves` prints the rates.

A voter's error has two parts: that of its sample of patients, which mostly stays from round to round, and
privacy noise, which is new each time. The model itself also varies, and so does its quality between networks.
"""

import math
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal, get_args

import numpy as np

from contracts.api.alerts import QualityAlert
from contracts.api.rounds import VoterMetric
from contracts.quality import PlayedRound, review_rounds
from contracts.verdict import ERROR_METRICS

Fault = Literal["none", "swapped", "collapsed", "stuck"]
PATIENTS = (30, 120, 500, 2_000)
NOISE = 3.0
"""The standard deviation of the privacy noise on a sum over patients, each of whom adds at most 1."""
_SHARED_SAMPLING = 0.7


@dataclass(frozen=True)
class _Shape:
    name: str
    trivial: float
    start: float
    end: float
    deviation: float
    """Of one patient's part."""
    share: float = 1
    """Of the patients that determine the precision."""


def _draw_shape(random: np.random.Generator, fault: Fault) -> _Shape:
    uniform, majority = random.uniform, random.uniform(0.3, 0.8)
    prevalence = random.choice([0.02, 0.05, 0.2, 0.5])
    shapes = [
        _Shape("auroc", 0.5, uniform(0.35, 0.6), uniform(0.65, 0.9), 0.29, prevalence * (1 - prevalence)),
        _Shape(
            "accuracy", majority, uniform(0.1, majority), majority + uniform(0.3, 0.8) * (1 - majority), 0.45
        ),
        _Shape("rmse", 1, uniform(1, 1.5), uniform(0.5, 0.9), 0.7),
        _Shape("f1", 0, 0, uniform(0.3, 0.9), 0.4),
    ]
    return shapes[0] if fault == "swapped" else shapes[random.integers(len(shapes))]


def play(random: np.random.Generator, patients: int, fault: Fault) -> QualityAlert | None:
    """Play one task of 5 to 20 rounds and 2 to 4 networks, and return the alert that pauses it, if any.

    With `swapped`, one of two networks sees the mirror image of an AUROC. A `collapsed` model is back at its
    start after two thirds of the rounds, and a `stuck` one never passes the trivial answer.
    """
    shape, rounds = _draw_shape(random, fault), int(random.integers(5, 21))
    voters = 2 if fault == "swapped" else int(random.integers(2, 5))
    counted = patients * shape.share
    sampling, noise = shape.deviation / math.sqrt(counted), NOISE / counted
    reach, limit = 1.96 * math.hypot(sampling, noise), math.inf if shape.name in ERROR_METRICS else 1
    if counted < 1.96 * NOISE:
        # The noise hides the denominator, so the interval is the metric's whole range.
        reach = math.inf
    own_errors, own_gains = random.normal(size=voters), random.uniform(0.75, 1.1, voters)
    if fault == "swapped":
        own_gains[0] *= -1
    played = []
    for number, progress in enumerate(_draw_progress(random, rounds, fault), 1):
        end = shape.trivial if fault == "stuck" else shape.end
        gain = shape.start + progress * (end - shape.start) - shape.trivial + random.normal(0, 0.01)
        errors = math.sqrt(_SHARED_SAMPLING) * own_errors
        errors += math.sqrt(1 - _SHARED_SAMPLING) * random.normal(size=voters)
        values = shape.trivial + gain * own_gains + sampling * errors + random.normal(0, noise, voters)
        reports = [
            VoterMetric(
                name=shape.name, source="heldout", trivial=shape.trivial, value=value, low=low, high=high
            )
            for value, low, high in np.clip(values[:, None] + [0, -reach, reach], 0, limit).tolist()
        ]
        played.append(PlayedRound(number, metric=VoterMetric.from_reports(reports)))
        if number < rounds and (alert := review_rounds(played, rounds - number)):
            return alert
    return None


def _draw_progress(random: np.random.Generator, rounds: int, fault: Fault) -> Iterator[float]:
    """Yield the share of the way from start to end: from a jump in the first round to a straight line."""
    rate = math.exp(random.uniform(math.log(0.3), math.log(30)))
    for number in range(1, rounds + 1):
        has_collapsed = fault == "collapsed" and number >= 2 * rounds / 3
        yield 0 if has_collapsed else math.expm1(-rate * number / rounds) / math.expm1(-rate)


def compute_pause_rate(patients: int, fault: Fault, tasks: int, seed: int = 0) -> float:
    """Return the share of the tasks that pause."""
    random = np.random.default_rng(seed)
    return sum(play(random, patients, fault) is not None for _ in range(tasks)) / tasks


if __name__ == "__main__":
    sys.stdout.write(f"patients per voter: {PATIENTS}\n")
    for each in get_args(Fault):
        rates = (f"{compute_pause_rate(size, each, 2_000, seed=1):.1%}" for size in PATIENTS)
        sys.stdout.write(f"{each}: {', '.join(rates)}\n")
