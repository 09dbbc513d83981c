"""The best answer that ignores the patient, and each evaluated model's verdict against it."""

import math
from collections.abc import Collection, Mapping
from functools import partial
from typing import Any

from contracts.task.data import Data, list_metrics
from contracts.validation.ratios import describe_trivial, get_fixed_trivial, get_round_metric, name_result
from contracts.verdict import ERROR_METRICS, PERFECT_SCORES, TrivialVerdict, judge, name_trivial, orient
from tier_local.learning.evaluation.results import BASE, LOSS, MetricResult, TrivialAnswer
from tier_local.learning.kinds.base import AnyKind, EncodedDataset, Inference


def score_trivial(kind: AnyKind, test: EncodedDataset[Any], inference: Inference) -> dict[str, float]:
    """Return each metric's best value among the kind's trivial outputs, if it is known what is better."""
    if not len(inference.indices):
        return {}
    fixed = get_fixed_trivial(kind.data)
    best = {} if fixed is None else {get_round_metric(kind.data): fixed}
    for outputs in kind.list_trivial_outputs(test, inference):
        for name, value in kind.metrics(outputs, inference.targets).items():
            is_ordered = name in ERROR_METRICS or name.rpartition(".")[2] in PERFECT_SCORES
            if (is_ordered or name.endswith("accuracy")) and math.isfinite(value):
                best[name] = max(float(value), best.get(name, float(value)), key=partial(orient, name))
    return best


def compare_with_trivial(
    data: Data,
    trivial: Mapping[str, float],
    models: Mapping[str, Mapping[str, MetricResult]],
    too_few: Collection[str],
) -> TrivialAnswer | None:
    """Judge the trained models by the task's main metric, or else by the first with a trivial result.

    If none has one, they must beat the base model's loss.

    Args:
        data: The task's data section.
        trivial: The trivial results.
        models: The models' results, including the base model's.
        too_few: The metrics that cover too few patients to show that a model is better.
    """
    base = models[BASE]
    metrics = {name: trivial[name] for name in base if name in trivial}
    name, description = "constant", describe_trivial(data)
    if not metrics:
        if not math.isfinite(base[LOSS].value):
            return None
        name, description, metrics = BASE, name_trivial(LOSS), {LOSS: base[LOSS].value}
    elif data.tags.has_history:
        name = "last value"
    main = name_result(list_metrics(data)[0])
    metric = main if main in metrics else next(iter(metrics))

    def judge_model(own: MetricResult) -> TrivialVerdict:
        low, high = (own.value if end is None else end for end in (own.low, own.high))
        if metric in too_few and own.low is None:
            low, high = -math.inf, math.inf
        return judge(metric, own.value, low, high, metrics[metric])

    verdicts = {model: judge_model(each[metric]) for model, each in models.items() if model != BASE}
    return TrivialAnswer(
        name=name, description=description, metrics=metrics, metric=metric, verdicts=verdicts
    )
