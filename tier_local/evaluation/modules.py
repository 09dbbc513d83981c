"""Evaluation of a task without a causal language model, with 95% confidence intervals.

The intervals come from a percentile bootstrap over patients, because one patient's records are correlated.
All models are scored on the same resamples, so their differences are paired.

Shapes: N examples, R resamples plus the test set itself, which comes first.
"""

import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray
from torch import Tensor

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from tier_local.data.records import Record
from tier_local.devices import select_device
from tier_local.evaluation.comparison import BASE, Metric, MetricResult, ProgressCallback
from tier_local.evaluation.evaluation import EvaluationReport, count_by_stratum
from tier_local.evaluation.intervals import MIN_RECORDS, SEED, Interval
from tier_local.kinds.module import ArrayExample, ModuleKind, ModuleModel, collate

_RESAMPLES = 1000
_MIN_DEFINED_SHARE = 0.95


def evaluate_module(
    spec: TaskSpec,
    kind: ModuleKind[Any],
    adapters: Mapping[str, Tensors],
    records: Sequence[Record],
    on_progress: ProgressCallback = lambda *_: None,
) -> EvaluationReport:
    """Compute the kind's metrics and the loss for the untrained model, named `base`, and for each adapter.

    Raises:
        InvalidInputError: A record does not fit the task.
    """
    started, labels = time.monotonic(), kind.data.labels
    examples, model = kind.encode(records).examples, kind.load_model(spec, select_device("auto"), None)
    targets, strata_N = (
        collate([each.target for each in examples]),
        np.array([each.stratum for each in examples]),
    )
    cells_N = strata_N if spec.data.stratum_weights != "examples" else np.zeros_like(strata_N)
    values: dict[str, defaultdict[str, list[float]]] = {}
    strata = {}
    for name, tensors in {BASE: None, **adapters}.items():
        outputs, losses_N = predict(model, tensors, examples, on_progress)
        values[name] = defaultdict(list)
        for done, rows in enumerate(resample_patients(records)):
            loss = float(np.average(losses_N[rows], weights=1 / np.bincount(cells_N[rows])[cells_N[rows]]))
            for metric, value in {
                **kind.metrics(outputs[rows], targets[rows]),
                Metric.LOSS_NATS: loss,
            }.items():
                values[name][metric].append(float(value))
            on_progress("resampling", done, _RESAMPLES)
        if labels:
            strata[name] = count_by_stratum(labels, strata_N, outputs.argmax(dim=1).numpy() == strata_N)
    return EvaluationReport(
        task_digest=spec.digest,
        records=len(examples),
        too_long=0,
        generated=0,
        majority_baseline=float(np.bincount(strata_N).max() / len(examples)) if labels else None,
        models={
            name: {
                metric: MetricResult(
                    **summarize_resamples(np.array(each)).model_dump(),
                    delta_vs_base=None
                    if name == BASE
                    else summarize_resamples(np.subtract(each, values[BASE][metric])),
                )
                for metric, each in metrics.items()
            }
            for name, metrics in values.items()
        },
        strata=strata,
        samples=(),
        seconds=round(time.monotonic() - started, 3),
    )


def predict(
    model: ModuleModel,
    tensors: Tensors | None,
    examples: Sequence[ArrayExample],
    on_progress: ProgressCallback = lambda *_: None,
) -> tuple[Tensor, NDArray[np.float64]]:
    """Return an adapter's padded outputs, `(N, ...)`, and its losses, `(N,)`, in input order."""
    outputs: dict[int, Tensor] = {}
    losses_N = np.zeros(len(examples))
    for indices, batch_outputs, losses in model.predict(tensors, examples):
        outputs |= zip(indices, batch_outputs, strict=True)
        losses_N[indices] = losses.numpy()
        on_progress("evaluating", len(outputs), len(examples))
    return collate([outputs[index] for index in range(len(examples))]), losses_N


def resample_patients(records: Sequence[Record]) -> Iterator[NDArray[np.int64]]:
    """Yield the indices of all records, and then those of each resample if there are enough patients."""
    yield np.arange(len(records))
    by_patient: defaultdict[object, list[int]] = defaultdict(list)
    for index, record in enumerate(records):
        by_patient[record.patient or index].append(index)
    groups, random = list(by_patient.values()), np.random.RandomState(SEED)
    for _ in range(_RESAMPLES if len(groups) >= MIN_RECORDS else 0):
        yield np.array(
            [index for drawn in random.randint(len(groups), size=len(groups)) for index in groups[drawn]]
        )


def summarize_resamples(values_R: NDArray[np.float64]) -> Interval:
    """Return the first value, with the 95% percentile interval of the others."""
    defined = values_R[1:][np.isfinite(values_R[1:])]
    if len(defined) < _MIN_DEFINED_SHARE * len(values_R) or np.ptp(defined) == 0:
        return Interval(value=values_R[0], low=None, high=None)
    low, high = np.quantile(defined, [0.025, 0.975])
    return Interval(value=values_R[0], low=low, high=high)
