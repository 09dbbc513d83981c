"""Several models on the same records: the base model, and adapters on it.

Shapes: B records.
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
from contracts.task.data import ChatData, ChoicesData
from tier_local.evaluation.intervals import (
    Interval,
    bootstrap_mean,
    paired_difference_interval,
    wilson_interval,
)
from tier_local.training.encoding import Encoder, Example, load_tokenizer
from tier_local.training.generation import generate_completions, get_stop_token_ids, greedy_config
from tier_local.training.learner import Learner, PerExampleMetrics

BASE = "base"
"""The base model's name beside those of the adapters."""

ProgressCallback = Callable[[str, int, int], None]
"""Told (what, done, total) as the work goes on."""


class Metric(StrEnum):
    """What is measured.

    ``accuracy`` is by log-probability: the right answer is the likeliest of those allowed. ``loss_nats`` is
    the votes' own figure: nats per answer token for conversations, over the labels for choices; strata weigh
    the same. ``exact_match`` and ``chrf`` (chrF, Popović 2015, 0 to 100) are of answers that the model wrote.
    ``leaderboard_accuracy`` is the FlowerTune board's way.
    """

    ACCURACY = "accuracy"
    LEADERBOARD_ACCURACY = "leaderboard_accuracy"
    LOSS_NATS = "loss_nats"
    EXACT_MATCH = "exact_match"
    CHRF = "chrf"


_PROPORTIONS = {Metric.ACCURACY, Metric.LEADERBOARD_ACCURACY, Metric.EXACT_MATCH}


class MetricResult(Interval):
    """What one model reached, and what it has more than the base model on the very same records."""

    delta_vs_base: Interval | None = None


@dataclass(frozen=True, eq=False)
class MetricValues:
    """One metric's values (B) for each model, on the same records; those of a share are 0 and 1.

    With ``strata`` (B) every stratum weighs the same.
    """

    metric: Metric
    values: Mapping[str, NDArray[np.float64]]
    strata: NDArray[np.int64] | None = None


def summarize_metrics(columns: Sequence[MetricValues]) -> dict[str, dict[Metric, MetricResult]]:
    """Each model's means with their 95 % intervals."""
    results: dict[str, dict[Metric, MetricResult]] = {}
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
    """The base model and adapters on it, loaded once and asked one after the other."""

    def __init__(
        self,
        spec: TaskSpec,
        data: ChatData | ChoicesData,
        folder: Path,
        adapters: Mapping[str, Tensors],
        threads: int,
        on_progress: ProgressCallback = lambda *_: None,
    ) -> None:
        """``data`` says how they are asked; ``folder`` has the base model."""
        self.tokenizer = load_tokenizer(folder)
        self.encoder = Encoder(self.tokenizer, data)
        self._learner = Learner(folder, spec.model_copy(update={"data": data}), self.encoder, threads)
        self._adapters: dict[str, Tensors | None] = {BASE: None, **adapters}
        self._on_progress = on_progress
        self.stop_token_ids = get_stop_token_ids(
            self.tokenizer, self.encoder, self.activate(BASE).generation_config
        )
        """The tokens after which an answer is over."""

    def evaluate(self, examples: Sequence[Example]) -> dict[str, PerExampleMetrics]:
        """Each model's losses and right answers."""

        def progress(done: int, total: int) -> None:
            self._on_progress("reading", done, total)

        return self._learner.evaluate_per_example(self._adapters, examples, progress)

    def generate(
        self, prompts: Sequence[NDArray[np.int32]], max_new_tokens: int
    ) -> dict[str, list[list[int]]]:
        """Each model's own answers, as tokens."""
        done, total = 0, len(prompts) * len(self._adapters)

        def progress(delta: int) -> None:
            nonlocal done
            done += delta
            self._on_progress("writing", done, total)

        return {
            name: generate_completions(
                self.activate(name), prompts, greedy_config(max_new_tokens, self.stop_token_ids), progress
            )
            for name in self._adapters
        }

    def activate(self, name: str) -> Any:
        """The model with that adapter in it, until another one is asked for."""
        return self._learner.with_adapter(self._adapters[name])

    def decode(self, tokens: Sequence[int]) -> str:
        """What tokens say, without control tokens."""
        text: str = self.tokenizer.decode(tokens, skip_special_tokens=True)
        return text.strip()
