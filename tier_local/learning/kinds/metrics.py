"""Metrics and predictions for people. Votes never use them. An undefined metric is NaN.

Shapes: N examples, T tokens, C classes.
"""

import math
from collections.abc import Sequence
from statistics import fmean

import numpy as np
from numpy.typing import ArrayLike
from torch import Tensor

from contracts.validation.risks import RiskTable
from tier_local.learning.training.task_model import LOG_ODDS, Scores

_RISK_METRICS = ("auroc", "auprc", "brier", "oe_ratio", "calibration_slope")
METRIC_NAMES = (*_RISK_METRICS, "accuracy", "f1", "precision", "recall", "rmse", "mae", "mard")
"""The metrics that a `ModuleKind` can take from this module."""


def compute_classification_metrics(logits_NC: Tensor, targets_N: Tensor) -> dict[str, float]:
    """Return AUROC, AUPRC (average precision), F1 and accuracy; for two classes all `compute_risk_metrics`.

    With two classes, they describe the second. With more, the first three are the means over the classes that
    occur, each against the rest.
    """
    labels_N, predicted_N = targets_N.numpy(), logits_NC.numpy().argmax(axis=1)
    present = np.unique(labels_N).astype(int).tolist()
    metrics = dict.fromkeys(("auroc", "auprc"), math.nan)
    if is_binary := logits_NC.shape[1] == 2:
        metrics = compute_risk_metrics(logits_NC.numpy(), labels_N)
    elif len(present) > 1 and not np.isnan(scores_NC := logits_NC.double().log_softmax(dim=1).numpy()).any():
        tables = (RiskTable.from_records(scores_NC[:, label], labels_N == label) for label in present)
        by_class = [each.compute_discrimination() for each in tables]
        metrics = {name: fmean(each[name].value for each in by_class) for name in metrics}
    pairs = ((predicted_N == label, labels_N == label) for label in ([1] if is_binary else present))
    f1s = (2 * (found & true).sum() / (found.sum() + true.sum()) for found, true in pairs)
    return metrics | {
        "f1": fmean(f1s) if len(present) > 1 else math.nan,
        "accuracy": float((predicted_N == labels_N).mean()),
    }


def compute_risk_metrics(logits_N2: ArrayLike, targets_N: ArrayLike) -> dict[str, float]:
    """Return AUROC, AUPRC, Brier score, observed ÷ expected and calibration slope of the second class."""
    log_odds_N = np.diff(np.asarray(logits_N2, np.float64))[:, 0]
    table, found = RiskTable.from_records(log_odds_N, targets_N), {}
    if 0 < table.events < table.records and np.isfinite(log_odds_N).all():
        found = table.compute_metrics()
    return {name: found[name].value if name in found else math.nan for name in _RISK_METRICS}


def score_logits(logits_C: Tensor, label: int) -> Scores:
    """Return the log odds of the second of two labels, or with more, whether the likeliest is right."""
    if len(logits_C) == 2:
        return {LOG_ODDS: float(logits_C[1] - logits_C[0])}
    return {"accuracy": float(logits_C.argmax() == label)}


def score_errors(predictions: Tensor, targets: Tensor) -> Scores:
    """Return one example's mean squared and mean absolute error. A NaN prediction is infinitely wrong."""
    metrics = compute_regression_metrics(predictions.nan_to_num(math.inf), targets)
    return {"mse": metrics["rmse"] ** 2, "mae": metrics["mae"]}


def list_error_limits(loss_scale: float) -> dict[str, float]:
    """Return the limits of `score_errors`: the error at which a vote clips a Gaussian loss."""
    return {"mse": (4 * loss_scale) ** 2, "mae": 4 * loss_scale}


def decode_logits(logits_C: Tensor, labels: Sequence[str]) -> dict[str, str | float]:
    """Return the most likely label as `prediction`, and a `probability_LABEL` for each label."""
    probabilities = zip(labels, logits_C.double().softmax(dim=0).tolist(), strict=True)
    return {
        "prediction": labels[int(logits_C.argmax())],
        **{f"probability_{name}": p for name, p in probabilities},
    }


def compute_regression_metrics(predictions: Tensor, targets: Tensor) -> dict[str, float]:
    """Return RMSE and MAE in the target's unit, and MARD as a fraction. Targets that are NaN are padding.

    MARD, the mean absolute relative difference, is undefined if a target is zero.
    """
    is_present = ~targets.isnan()
    errors_N, targets_N = (predictions - targets)[is_present].double().abs(), targets[is_present]
    return {
        "rmse": float(errors_N.square().mean().sqrt()),
        "mae": float(errors_N.mean()),
        "mard": float((errors_N / targets_N.abs()).mean()) if targets_N.all() else math.nan,
    }


def compute_concordance_index(risks_N: Tensor, durations_N: Tensor, is_event_N: Tensor) -> float:
    """Return the share of comparable pairs in which the earlier event has the higher risk (Harrell 1982).

    An event is comparable with all longer follow-up, and with censoring at the same time. Equal risks count
    half.
    """
    concordant, pairs = count_concordant_pairs(risks_N, durations_N, is_event_N)
    return concordant / pairs if pairs and not risks_N.isnan().any() else math.nan


def count_concordant_pairs(risks_N: Tensor, durations_N: Tensor, is_event_N: Tensor) -> tuple[float, int]:
    """Return the concordant and the comparable pairs, in O(N log² N) time, because a bootstrap repeats it."""
    ranks_N, times_N = (np.unique(each.numpy(), return_inverse=True)[1] for each in (risks_N, durations_N))
    events_N, size, concordant, pairs = is_event_N.numpy(), len(ranks_N), 0.0, 0
    # As in a merge sort, two patients are compared when their blocks are about to merge.
    blocks_N = 2 * times_N + ~events_N
    while blocks_N.any():
        keys_N, is_earlier_N = np.sort(size * blocks_N + ranks_N), events_N & (blocks_N % 2 == 0)
        starts, ranks = size * (blocks_N[is_earlier_N] + 1), ranks_N[is_earlier_N]
        first, lower, tied, end = (
            keys_N.searchsorted(starts + at).sum() for at in (0, ranks, ranks + 1, size)
        )
        concordant += (lower + tied) / 2 - first
        pairs += end - first
        blocks_N //= 2
    return float(concordant), int(pairs)


def compute_entity_metrics(predicted_NT: Tensor, targets_NT: Tensor, tags: Sequence[str]) -> dict[str, float]:
    """Return precision, recall and F1 of whole entities, which must match in span and type (CoNLL-2003).

    Args:
        predicted_NT: Indices into `tags`.
        targets_NT: Likewise; negative where a token has no tag.
        tags: In the IOB, IOBES or BILOU scheme. A tag without a prefix is an entity of one word.
    """
    correct, found, expected = count_entities(predicted_NT, targets_NT, tags)
    if not expected:
        return dict.fromkeys(("f1", "precision", "recall"), math.nan)
    return {
        "f1": 2 * correct / (found + expected),
        "precision": correct / max(1, found),
        "recall": correct / expected,
    }


def count_entities(predicted_NT: Tensor, targets_NT: Tensor, tags: Sequence[str]) -> tuple[int, int, int]:
    """Return the numbers of correct, found and expected entities; see `compute_entity_metrics`."""
    rows, positions = (targets_NT >= 0).nonzero(as_tuple=True)
    found, expected = (
        _find_entities(rows.tolist(), each[rows, positions].tolist(), tags)
        for each in (predicted_NT, targets_NT)
    )
    return len(found & expected), len(found), len(expected)


def _find_entities(rows: list[int], indices: list[int], tags: Sequence[str]) -> set[tuple[int, int, str]]:
    """Return the first position, the last position and the type of each entity."""
    entities: list[tuple[int, int, str]] = []
    expected = None
    for position, index in enumerate(indices):
        if (tag := tags[index]) == "O":
            continue
        prefix, name = (tag[0], tag[2:]) if tag[1:2] in ("-", "") else ("S", tag)
        continues = prefix in "IEL" and expected == (rows[position], position, name)
        entities.append((entities.pop()[0] if continues else position, position, name))
        expected = (rows[position], position + 1, name) if prefix in "BI" else None
    return set(entities)
