"""The one rule by which every report compares a model with the trivial answer, which ignores the patient."""

import math
from typing import Literal

ERROR_METRICS = ("brier", "loss_nats", "mae", "mard", "mse", "rmse")
"""The metrics of which a lower value is better."""
PERFECT_SCORES = {"chrf": 100} | dict.fromkeys(
    ("accuracy", "auprc", "auroc", "c_index", "exact_match", "f1", "precision", "recall", "rouge_l"), 1
)
"""The highest value of each built-in metric of which a higher one is better. The lowest is 0."""

TrivialVerdict = Literal["better", "not clearly better", "no better"]
"""Whether a metric's whole 95% interval beats the trivial result, only its value does, or not even that."""

_TIE = 1e-4
"""Sites round their sums to five digits, so a smaller relative difference may be none."""


def orient(name: str, value: float) -> float:
    """Return a metric's value with the sign that makes higher better."""
    return -value if name in ERROR_METRICS else value


def judge(name: str, value: float, low: float, high: float, trivial: float) -> TrivialVerdict:
    """Compare a metric and its 95% interval with the trivial result."""
    bar = orient(name, trivial) + _TIE * abs(trivial)
    if math.isnan(value):
        return "not clearly better"
    if orient(name, value) <= bar:
        return "no better"
    return "better" if min(orient(name, low), orient(name, high)) > bar else "not clearly better"


def name_trivial(metric: str) -> str:
    """Return what a verdict on a metric compares the model with. No constant text has a loss."""
    return "the base model" if metric == "loss_nats" else "the trivial answer"
