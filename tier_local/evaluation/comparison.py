"""Side-by-side evaluation of a base model and its adapters on the same examples.

Shapes: B examples, T sequence length.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.data import Data, require_language_data
from tier_local.evaluation.intervals import (
    Interval,
    bootstrap_mean,
    paired_difference_interval,
    wilson_interval,
)
from tier_local.kinds.language.encoding import Example
from tier_local.kinds.language.generation import build_greedy_config, generate_completions, get_stop_token_ids
from tier_local.kinds.language.kind import CausalLm
from tier_local.training.learner import Learner
from tier_local.training.task_model import PerExampleMetrics

BASE = "base"
"""The name under which the plain base model appears among the adapters."""

ProgressCallback = Callable[[str, int, int], None]
"""Called with `(stage, done, total)` during evaluation."""


class Metric(StrEnum):
    """An evaluation metric.

    Attributes:
        ACCURACY: Fraction of examples whose correct label has the highest log-probability.
        LEADERBOARD_ACCURACY: Accuracy of generated answers, scored as on the FlowerTune LLM Leaderboard.
        LOSS_NATS: The loss that votes are based on, with the task's stratum weights: per completion token in
            a chat task, over the labels in a classification task.
        EXACT_MATCH: Fraction of generated completions that equal the reference.
        CHRF: Character n-gram F-score of generated completions, from 0 to 100 (Popović 2015).
        F1: Where the completion is a set of labels: the mean F1 of the generated sets.
    """

    ACCURACY = "accuracy"
    LEADERBOARD_ACCURACY = "leaderboard_accuracy"
    LOSS_NATS = "loss_nats"
    EXACT_MATCH = "exact_match"
    CHRF = "chrf"
    F1 = "f1"


_PROPORTIONS = {Metric.ACCURACY, Metric.LEADERBOARD_ACCURACY, Metric.EXACT_MATCH}


class MetricResult(Interval):
    """One model's value of a metric, and its paired difference from the base model."""

    delta_vs_base: Interval | None = None


@dataclass(frozen=True, eq=False)
class MetricValues:
    """Per-example values of one metric for every model.

    Attributes:
        metric: The metric.
        values: By model name, float64 `(B,)`. For a proportion, each value is 0 or 1.
        strata: Stratum indices, int64 `(B,)`. If given, all strata are weighted equally.
    """

    metric: Metric
    values: Mapping[str, NDArray[np.float64]]
    strata: NDArray[np.int64] | None = None


def summarize_metrics(columns: Sequence[MetricValues]) -> dict[str, dict[str, MetricResult]]:
    """Return each metric's mean and 95% confidence interval, by model name and then by metric.

    An adapter's result also has its paired difference from the base model.

    Args:
        columns: For each metric, the per-example values of every model. Each must include the base model,
            under the name `BASE`.
    """
    results: dict[str, dict[str, MetricResult]] = {}
    for column in columns:
        for name, values_B in column.values.items():
            delta_B = values_B - column.values[BASE]
            if column.metric in _PROPORTIONS:
                found, delta = wilson_interval(values_B > 0), paired_difference_interval(delta_B)
            else:
                found, delta = bootstrap_mean(values_B, column.strata), bootstrap_mean(delta_B, column.strata)
            results.setdefault(name, {})[column.metric] = MetricResult(
                **found.model_dump(), delta_vs_base=None if name == BASE else delta
            )
    return results


class ModelComparison:
    """A base model, loaded once, and the adapters to compare on it.

    Args:
        spec: The task that the adapters were trained for.
        data: How to format prompts; replaces `spec.data`.
        folder: Local folder of the base model.
        adapters: The adapters by name. The base model is added as `BASE`.
        threads: Number of CPU threads for PyTorch.
        on_progress: Called as evaluation and generation proceed.
    """

    def __init__(
        self,
        spec: TaskSpec,
        data: Data,
        folder: Path,
        adapters: Mapping[str, Tensors],
        threads: int,
        on_progress: ProgressCallback = lambda *_: None,
    ) -> None:
        kind = CausalLm(require_language_data(data), folder)
        self.tokenizer, self.encoder = kind.tokenizer, kind.encoder
        self._learner = Learner(kind, spec.model_copy(update={"data": data}), threads)
        self._adapters: dict[str, Tensors | None] = {BASE: None, **adapters}
        self._on_progress = on_progress
        self.stop_token_ids = get_stop_token_ids(
            self.tokenizer, self.encoder, self.activate(BASE).generation_config
        )
        """Ids of the tokens that end a completion."""

    def evaluate(self, examples: Sequence[Example]) -> dict[str, PerExampleMetrics]:
        """Return per-example loss and correctness for the base model and for each adapter, by name."""

        def progress(done: int, total: int) -> None:
            self._on_progress("evaluating", done, total)

        return self._learner.evaluate_per_example(self._adapters, examples, progress)

    def generate(
        self, prompts: Sequence[NDArray[np.int32]], max_new_tokens: int
    ) -> dict[str, list[list[int]]]:
        """Complete the prompts greedily with the base model and with each adapter.

        Returns:
            By model name, the token ids of the completion of each prompt (int32 ids, `(T,)`).
        """
        done, total = 0, len(prompts) * len(self._adapters)

        def progress(delta: int) -> None:
            nonlocal done
            done += delta
            self._on_progress("generating", done, total)

        return {
            name: generate_completions(
                self.activate(name),
                prompts,
                build_greedy_config(max_new_tokens, self.stop_token_ids),
                progress,
            )
            for name in self._adapters
        }

    def activate(self, name: str) -> Any:
        """Load the adapter `name` and return the model, which is valid until the next adapter loads."""
        return self._learner.with_adapter(self._adapters[name])

    def decode(self, tokens: Sequence[int]) -> str:
        """Decode token ids to text, without special tokens or surrounding whitespace."""
        text: str = self.tokenizer.decode(tokens, skip_special_tokens=True)
        return text.strip()


class IncrementalComparison(ModelComparison):
    """A comparison on one fixed test set whose adapters change. It evaluates the base model only once."""

    _base_metrics: PerExampleMetrics | None = None

    def replace_adapters(self, adapters: Mapping[str, Tensors]) -> None:
        """Compare the base model with these adapters from now on."""
        self._adapters = {BASE: None, **adapters}

    def evaluate(self, examples: Sequence[Example]) -> dict[str, PerExampleMetrics]:
        """Return per-example loss and correctness by model name. Every call must pass the same examples."""
        if self._base_metrics is None:
            metrics = super().evaluate(examples)
            self._base_metrics = metrics[BASE]
            return metrics
        adapters = {name: tensors for name, tensors in self._adapters.items() if name != BASE}
        return {
            BASE: self._base_metrics,
            **self._learner.evaluate_per_example(adapters, examples, lambda *_: None),
        }
