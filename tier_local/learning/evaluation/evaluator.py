"""The evaluator of all task kinds: the kind runs the model and defines the metrics, and this adds intervals.

Shapes: N test examples, R the test set itself followed by its resamples.
"""

import gc
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from tier_local.common.compute import ComputeOptions
from tier_local.common.devices import select_device
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import Record, sample_evenly
from tier_local.learning.evaluation.calibration import Calibration
from tier_local.learning.evaluation.intervals import MIN_PATIENTS, PatientBootstrap
from tier_local.learning.evaluation.resamples import ResampledMetric, Resamples
from tier_local.learning.evaluation.results import (
    BASE,
    LOSS,
    CompletionSample,
    Evaluation,
    MetricResult,
    StratumCount,
)
from tier_local.learning.evaluation.trivial import compare_with_trivial, score_trivial
from tier_local.learning.kinds.base import AnyKind, Inference
from tier_local.learning.training.label_offsets import with_offsets
from tier_local.learning.training.saved_adapter import SavedAdapter
from tier_local.learning.training.task_model import TaskModel

Metric = Callable[[NDArray[Any], NDArray[Any]], float]
"""Computes a number from a model's outputs and the targets, which both have one row per record."""
_Indices = NDArray[np.int64]


@dataclass(frozen=True, eq=False)
class _Scores:
    inference: Inference
    metrics: dict[str, ResampledMetric]


class Evaluator:
    """Compares adapters on one test set. It keeps the base model and its results between calls.

    Args:
        spec: The task that the adapters were trained for.
        kind: The task's kind, or that of an exam for the same base model.
        records: The test set.
        metrics: Metrics to compute besides the kind's, by name.
        calibrations: The calibration of each model that has one, by name.
        model: The task's model, if it is loaded already.
        intervals: False skips the resampling, and gives only the values.
        on_progress: Called with `(stage, done, total)`.

    Raises:
        InvalidInputError: The records do not fit the task, or are too few.
    """

    def __init__(
        self,
        spec: TaskSpec,
        kind: AnyKind,
        records: Sequence[Record],
        *,
        metrics: Mapping[str, Metric] | None = None,
        calibrations: Mapping[str, Calibration] | None = None,
        model: TaskModel[Any] | None = None,
        intervals: bool = True,
        on_progress: Callable[[str, int, int], None] = lambda *_: None,
    ) -> None:
        self._spec, self._kind, self._metrics = spec, kind, metrics or {}
        self._on_progress, self._intervals = on_progress, intervals
        self._base_by_num_generated: dict[int, _Scores] = {}
        self._test, self._calibrations = kind.encode(records), calibrations or {}
        self._strata_N = np.array([example.stratum for example in self._test.examples])
        # A model for equally frequent strata is judged on such a mix.
        is_stratified = kind.data.stratum_weights == "equal" and not calibrations
        self._cells_N = self._strata_N if is_stratified else np.zeros_like(self._strata_N)
        min_records = kind.data.min_stratum_records if is_stratified else 1
        self._counted = np.flatnonzero(np.bincount(self._cells_N)[self._cells_N] >= min_records)
        if not len(self._counted):
            raise InvalidInputError(f"no stratum has at least min_stratum_records ({min_records}) records")
        self._model = model
        self._prevalence = float(self._strata_N.mean()) if len(kind.data.labels or ()) == 2 else None
        # Untrained, a model without a base model tosses a coin, which is too easy to beat.
        self._is_base_prevalence = (
            0 < (self._prevalence or 0) < 1
            and kind.model_folder is None
            and not is_stratified
            and kind.count_labels(self._test.examples) is not None
        )

    def evaluate(
        self,
        adapters: Mapping[str, Tensors | SavedAdapter],
        reference: str = BASE,
        *,
        num_generated: int = 0,
        num_samples: int = 0,
        on_resamples: Callable[[Resamples], None] | None = None,
    ) -> Evaluation:
        """Evaluate the base model and the adapters.

        Args:
            adapters: The adapters by name. A saved one runs with its own settings.
            reference: The model from which the others' differences are measured.
            num_generated: The number of records for which a chat model generates a completion.
            num_samples: The number of records to include with each model's completion.
            on_resamples: Receives the metrics on every resample, to compare them with another task's.

        Raises:
            InvalidInputError: A custom metric has no outputs to score, or its name is taken.
        """
        num_generated = max(num_generated, num_samples) if self._kind.data.tags.learns_free_text else 0
        if (base := self._base_by_num_generated.get(num_generated)) is None:
            base = self._base_by_num_generated[num_generated] = self._score(BASE, None, num_generated)
        scores = {BASE: base} | {
            name: self._score(name, each, num_generated) for name, each in adapters.items()
        }
        if on_resamples is not None:
            metrics = {name: each.metrics for name, each in scores.items()}
            proportions = self._kind.proportions if self._intervals else ()
            on_resamples(Resamples(self._test.records, metrics, proportions))
        labels, records = self._kind.data.labels or (), len(self._strata_N)
        models = {name: dict(self._summarize(each, scores[reference])) for name, each in scores.items()}
        trivial = score_trivial(self._kind, self._test, base.inference)
        if labels:
            trivial[LOSS] = self._compute_label_entropy()
        too_few = {name for name, each in base.metrics.items() if each.bootstrap.patients < MIN_PATIENTS}
        return Evaluation(
            task_digest=self._spec.digest,
            records=records,
            patients=len({record.patient for record in self._test.records} - {None}) or None,
            too_long=self._test.too_long,
            labels=labels,
            majority_baseline=np.bincount(self._strata_N).max() / records if labels else None,
            prevalence=self._prevalence,
            calibrations={name: text for name in scores if (text := self._describe_calibration(name))},
            reference=reference,
            models=models,
            trivial=compare_with_trivial(self._kind.data, trivial, models, too_few),
            strata={
                name: tuple(self._count_correct(each.inference.predicted_labels))
                for name, each in scores.items()
                if each.inference.predicted_labels is not None
            },
            samples=tuple(
                CompletionSample(
                    prompt=text.prompt,
                    reference=text.reference,
                    completions={name: each.inference.texts[row].completion for name, each in scores.items()},
                )
                for row, text in sample_evenly(list(enumerate(base.inference.texts)), num_samples)
            ),
        )

    def _load(self, adapter: Tensors | SavedAdapter | None) -> tuple[TaskModel[Any], Tensors | None]:
        """Return the model that takes an adapter, and the adapter's tensors."""
        spec, device = self._spec.model_copy(update={"data": self._kind.data}), select_device("auto")
        if isinstance(adapter, SavedAdapter) and not adapter.is_native_to(spec):
            # Two large models may not fit into memory together.
            self._model = None
            gc.collect()
            own = {"adapter": adapter.settings, "base_model": (adapter.task or spec).base_model}
            model = self._kind.load_model(spec.model_copy(update=own), ComputeOptions(device))
            return model, adapter.convert(adapter.settings, model.adapter.extract())
        self._model = self._model or self._kind.load_model(spec, ComputeOptions(device))
        return self._model, adapter.tensors if isinstance(adapter, SavedAdapter) else adapter

    def _calibrate(self, name: str) -> list[Any]:
        examples = self._test.examples
        if name == BASE and self._is_base_prevalence:
            return with_offsets(examples, np.log(np.bincount(self._strata_N)), scale=0)
        return self._calibrations[name].apply(examples) if name in self._calibrations else examples

    def _describe_calibration(self, name: str) -> str | None:
        if name == BASE and self._is_base_prevalence:
            return "the prevalence as everyone's risk"
        return self._calibrations[name].describe() if name in self._calibrations else None

    def _score(self, name: str, adapter: Tensors | SavedAdapter | None, num_generated: int) -> _Scores:
        progress = partial(self._on_progress, f"{name}: evaluating")
        test = replace(self._test, examples=self._calibrate(name))
        inference = self._kind.infer(*self._load(adapter), test, num_generated, progress)
        metrics = {}
        if len(inference.indices):
            metrics = self._resample(name, inference.indices, partial(self._compute_metrics, inference))
        elif self._metrics:
            raise InvalidInputError("custom metrics need outputs, but the model generated none")
        loss = self._resample(name, self._counted, partial(self._compute_loss, inference))
        return _Scores(inference, metrics | loss)

    def _resample(
        self, model: str, indices: _Indices, compute: Callable[[_Indices], Mapping[str, float]]
    ) -> dict[str, ResampledMetric]:
        """Bootstrap the metrics of some examples. `compute` takes positions in `indices`."""
        bootstrap = PatientBootstrap(
            [self._test.records[index].patient for index in indices], resample=self._intervals
        )
        values = []
        for rows in bootstrap:
            values.append(compute(rows))
            self._on_progress(f"{model}: resampling", len(values), len(bootstrap))
        return {
            name: ResampledMetric(
                np.array([float(each.get(name, np.nan)) for each in values]), bootstrap, len(indices)
            )
            for name in values[0]
        }

    def _compute_metrics(self, inference: Inference, rows: _Indices) -> dict[str, float]:
        outputs, targets = inference.outputs[rows], inference.targets[rows]
        values = dict(self._kind.metrics(outputs, targets))
        for name, metric in self._metrics.items():
            if name in (*values, LOSS):
                raise InvalidInputError(f"the task already has a metric {name!r}; choose another name")
            values[name] = metric(np.asarray(outputs), np.asarray(targets))
        return values

    def _compute_loss(self, inference: Inference, rows: _Indices) -> dict[str, float]:
        losses, cells = inference.losses_nats[self._counted[rows]], self._cells_N[self._counted[rows]]
        return {LOSS: float(np.average(losses, weights=1 / np.bincount(cells)[cells]))}

    def _compute_label_entropy(self) -> float:
        """Return the lowest loss that the same probabilities for every record can have."""
        cells = self._cells_N[self._counted]
        weights = np.bincount(self._strata_N[self._counted], 1 / np.bincount(cells)[cells])
        shares = weights[weights > 0] / weights.sum()
        return float(shares @ np.log(1 / shares))

    def _summarize(self, scores: _Scores, reference: _Scores) -> Iterator[tuple[str, MetricResult]]:
        for name, metric in scores.metrics.items():
            is_proportion = self._intervals and name in self._kind.proportions
            interval, difference = metric.compare(reference.metrics[name], is_proportion=is_proportion)
            own = None if scores is reference else difference
            yield name, MetricResult(**interval.model_dump(), records=metric.records, difference=own)

    def _count_correct(self, predicted_N: _Indices) -> Iterator[StratumCount]:
        for index, label in enumerate(self._kind.data.labels or ()):
            if len(predicted := predicted_N[self._strata_N == index]):
                yield StratumCount(
                    name=label, records=len(predicted), correct=int((predicted == index).sum())
                )
