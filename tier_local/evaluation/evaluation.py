"""Evaluation of a base model and its adapters on a test set, with 95% confidence intervals.

Shapes: B examples.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

import numpy as np
from numpy.typing import NDArray
from pydantic import BaseModel, ConfigDict

from contracts.adapter.manifest import Tensors
from contracts.digests import Digest
from contracts.task import TaskSpec
from contracts.task.data import ChatData, ChoicesData, LanguageData, TextData, require_language_data
from tier_local.data.records import Message, Record
from tier_local.errors import InvalidInputError
from tier_local.evaluation.comparison import (
    Metric,
    MetricResult,
    MetricValues,
    ModelComparison,
    ProgressCallback,
    summarize_metrics,
)
from tier_local.evaluation.medical_sets import (
    LEADERBOARD_BATCH_SIZE,
    Benchmark,
    Question,
    format_leaderboard_prompt,
    parse_leaderboard_completion,
)
from tier_local.models.model_size import get_context_length
from tier_local.training.task_model import PerExampleMetrics

_MAX_CONTEXT_TOKENS = 1 << 16
_COMPLETION_TOKENS = 16
"""Tokens reserved for the completion of a benchmark question."""

_Item = TypeVar("_Item")


class _Part(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")


class Sample(_Part):
    """A prompt, its reference completion, and each model's generated completion."""

    prompt: str
    reference: str
    completions: dict[str, str]


class StratumCount(_Part):
    """The number of records in a stratum, and how many of them a model classifies correctly."""

    name: str
    records: int
    correct: int


class EvaluationReport(_Part):
    """The result of `collegium local evaluate`."""

    task_digest: Digest
    records: int
    too_long: int
    """Records skipped because they exceed the length limit of the task or the model."""
    generated: int
    """Records for which each model generated a completion."""
    majority_baseline: float | None
    """Accuracy of always predicting the most frequent label. None in a chat task."""
    models: dict[str, dict[str, MetricResult]]
    strata: dict[str, tuple[StratumCount, ...]]
    """Per-label counts by model, in a classification task. Labels without records are omitted."""
    samples: tuple[Sample, ...]
    seconds: float


@dataclass(frozen=True)
class EvaluationLimits:
    """Limits on the size of an evaluation.

    Attributes:
        max_records: Records to evaluate; None for all.
        num_generated: Records of a chat task to generate completions for, to compute text metrics.
        num_samples: Records to include in the report with their completions.
    """

    max_records: int | None = None
    num_generated: int = 0
    num_samples: int = 0


def evaluate(
    spec: TaskSpec,
    model_folder: Path,
    adapters: Mapping[str, Tensors],
    records: Sequence[Record] | Benchmark,
    limits: EvaluationLimits,
    threads: int,
    on_progress: ProgressCallback = lambda *_: None,
) -> EvaluationReport:
    """Evaluate the base model and the adapters on a test set or a medical benchmark.

    Args:
        spec: The task that the adapters were trained for.
        model_folder: Local folder of the base model.
        adapters: The adapters by name.
        records: Test records in the task's format, or a benchmark.
        limits: How many records to evaluate, generate for and show.
        threads: Number of CPU threads for PyTorch.
        on_progress: Called with `(stage, done, total)`.

    Raises:
        InvalidInputError: No record is usable.
    """
    started = time.monotonic()
    if isinstance(records, Benchmark):
        data = _benchmark_data_spec(records, spec, model_folder)
        models = ModelComparison(spec, data, model_folder, adapters, threads, on_progress)
        found = _evaluate_benchmark(models, data, sample_evenly(records.questions, limits.max_records))
    else:
        models = ModelComparison(spec, spec.data, model_folder, adapters, threads, on_progress)
        found = _evaluate_records(
            models, require_language_data(spec.data), sample_evenly(records, limits.max_records), limits
        )
    return _build_report(spec, found, limits, started)


def evaluate_loaded(
    spec: TaskSpec, models: ModelComparison, records: Sequence[Record], limits: EvaluationLimits
) -> EvaluationReport:
    """Evaluate a base model that is already loaded, and its adapters, on a test set.

    Args:
        spec: The task that the adapters were trained for.
        models: The base model and the adapters.
        records: Test records in the task's format.
        limits: How many records to evaluate, generate for and show.

    Raises:
        InvalidInputError: No record is usable.
    """
    started = time.monotonic()
    found = _evaluate_records(
        models, require_language_data(spec.data), sample_evenly(records, limits.max_records), limits
    )
    return _build_report(spec, found, limits, started)


def _build_report(
    spec: TaskSpec, found: _Results, limits: EvaluationLimits, started: float
) -> EvaluationReport:
    return EvaluationReport(
        task_digest=spec.digest,
        records=found.records,
        too_long=found.too_long,
        generated=len(found.samples),
        majority_baseline=found.majority_baseline,
        models=summarize_metrics(found.columns),
        strata=found.strata,
        samples=tuple(sample_evenly(found.samples, limits.num_samples)),
        seconds=round(time.monotonic() - started, 3),
    )


@dataclass(frozen=True, eq=False)
class _Results:
    records: int
    too_long: int
    columns: Sequence[MetricValues]
    majority_baseline: float | None
    samples: Sequence[Sample]
    strata: dict[str, tuple[StratumCount, ...]] = field(default_factory=dict)


def _evaluate_records(
    models: ModelComparison,
    data: LanguageData,
    records: Sequence[Record],
    limits: EvaluationLimits,
) -> _Results:
    encoded = models.encoder.encode(records)
    strata_B = np.array([example.stratum for example in encoded.examples])
    counts = np.bincount(strata_B)
    is_stratified = data.stratum_weights != "examples"
    counted_B = counts[strata_B] >= (data.min_stratum_records if is_stratified else 1)
    if not counted_B.any():
        raise InvalidInputError(
            f"no stratum has at least min_stratum_records ({data.min_stratum_records}) records"
        )
    metrics = models.evaluate(encoded.examples)
    losses = {name: found.losses_nats[counted_B] for name, found in metrics.items()}
    columns = [MetricValues(Metric.LOSS_NATS, losses, strata_B[counted_B] if is_stratified else None)]
    if isinstance(data, ChoicesData):
        samples = _generate_labels(models, data, sample_evenly(records, limits.num_samples))
        columns.append(MetricValues(Metric.ACCURACY, _correctness(metrics)))
        majority = float(counts.max() / counts.sum())
        strata = {
            name: count_by_stratum(data.labels, strata_B, found.is_correct) for name, found in metrics.items()
        }
    elif isinstance(data, TextData):
        samples, majority, strata = [], None, {}
    else:
        samples = _generate_last_turns(
            models, data, sample_evenly(records, max(limits.num_generated, limits.num_samples))
        )
        columns += _text_metrics(samples, data)
        majority, strata = None, {}
    return _Results(len(encoded.examples), encoded.too_long, columns, majority, samples, strata)


def count_by_stratum(
    names: Sequence[str], strata_B: NDArray[np.int64], correct_B: NDArray[np.bool_]
) -> tuple[StratumCount, ...]:
    """Count the examples and the correct predictions of each stratum that has any."""
    return tuple(
        StratumCount(name=name, records=len(reference), correct=int(reference.sum()))
        for index, name in enumerate(names)
        if len(reference := correct_B[strata_B == index])
    )


def _generate_labels(models: ModelComparison, data: ChoicesData, records: Sequence[Record]) -> list[Sample]:
    """Generate completions for a classification task, without constraining them to the labels."""
    max_tokens = max(map(len, models.encoder.label_token_ids))
    conversations = [record.messages for record in records]
    return _generate_samples(
        models, data, conversations, [data.completions[record.stratum] for record in records], max_tokens
    )


def _generate_last_turns(models: ModelComparison, data: ChatData, records: Sequence[Record]) -> list[Sample]:
    """Generate completions for the last assistant turn of each record."""
    reference = [record.messages[-1].content.strip() for record in records]
    lengths = [len(models.tokenizer(text, add_special_tokens=False).input_ids) for text in reference]
    # Plus one for the stop token.
    max_tokens = min(max(lengths, default=0) + 1, data.max_tokens)
    return _generate_samples(
        models, data, [record.messages[:-1] for record in records], reference, max_tokens
    )


def _generate_samples(
    models: ModelComparison,
    data: LanguageData,
    conversations: Sequence[Sequence[Message]],
    reference: Sequence[str],
    max_tokens: int,
) -> list[Sample]:
    prompts = [models.encoder.encode_prompt(messages) for messages in conversations]
    fitting = [index for index, prompt in enumerate(prompts) if len(prompt) < data.max_tokens]
    completions = models.generate([prompts[index] for index in fitting], max_tokens)
    return [
        Sample(
            prompt=conversations[index][-1].content,
            reference=reference[index],
            completions={name: models.decode(samples[row]) for name, samples in completions.items()},
        )
        for row, index in enumerate(fitting)
    ]


def _compute_set_f1(completion: str, reference: str) -> float:
    found, expected = ({label.strip() for label in text.split(";")} for text in (completion, reference))
    return 2 * len(found & expected) / (len(found) + len(expected))


def _text_metrics(samples: Sequence[Sample], data: ChatData) -> list[MetricValues]:
    """Compute exact match and chrF of the generated completions against the references."""
    if not samples:
        return []
    from sacrebleu.metrics.chrf import CHRF

    chrf = CHRF()
    scores: dict[Metric, Callable[[str, str], float]] = {
        Metric.EXACT_MATCH: lambda completions, reference: float(completions == reference),
        Metric.CHRF: lambda completions, reference: chrf.sentence_score(completions, [reference]).score,
    }
    if data.multi_label:
        scores[Metric.F1] = _compute_set_f1
    names = samples[0].completions
    return [
        MetricValues(
            metric,
            {
                name: np.array([score(each.completions[name], each.reference) for each in samples])
                for name in names
            },
        )
        for metric, score in scores.items()
    ]


def _benchmark_data_spec(found: Benchmark, spec: TaskSpec, folder: Path) -> ChoicesData:
    """Describe a benchmark as a classification task that uses the task's template."""
    context = get_context_length(folder) or _MAX_CONTEXT_TOKENS
    return ChoicesData(
        kind="choices",
        template=require_language_data(spec.data).template,
        labels=found.labels,
        max_tokens=min(context, _MAX_CONTEXT_TOKENS),
    )


def _evaluate_benchmark(
    models: ModelComparison, data: ChoicesData, questions: Sequence[Question]
) -> _Results:
    """Score a benchmark both by log-probability and by the leaderboard's generation protocol."""
    conversations = [(Message(role="user", content=each.prompt.rstrip()),) for each in questions]
    leaderboard_ids = [
        np.array(models.tokenizer(format_leaderboard_prompt(each)).input_ids, dtype=np.int32)
        for each in questions
    ]
    limit = data.max_tokens - _COMPLETION_TOKENS
    fitting = [
        index
        for index, messages in enumerate(conversations)
        if max(len(leaderboard_ids[index]), len(models.encoder.encode_prompt(messages))) <= limit
    ]
    if not fitting:
        raise InvalidInputError(
            f"every question exceeds the model's context length of {data.max_tokens} tokens"
        )
    references = [questions[index].label for index in fitting]
    records = [Record(conversations[index], data.labels.index(questions[index].label)) for index in fitting]
    metrics = models.evaluate(models.encoder.encode(records).examples)
    lengths = [
        len(models.tokenizer(reference, add_special_tokens=False).input_ids) for reference in references
    ]
    max_tokens = [lengths[index - index % LEADERBOARD_BATCH_SIZE] for index in range(len(references))]
    completions = {
        name: [models.decode(tokens[:limit]) for tokens, limit in zip(samples, max_tokens, strict=True)]
        for name, samples in models.generate(
            [leaderboard_ids[index] for index in fitting], max(max_tokens)
        ).items()
    }
    leaderboard_correct = {
        name: np.array(
            [
                parse_leaderboard_completion(text, data.labels) == reference
                for text, reference in zip(texts, references, strict=True)
            ],
            dtype=np.float64,
        )
        for name, texts in completions.items()
    }
    return _Results(
        records=len(records),
        too_long=len(questions) - len(records),
        columns=[
            MetricValues(Metric.ACCURACY, _correctness(metrics)),
            MetricValues(Metric.LEADERBOARD_ACCURACY, leaderboard_correct),
        ],
        majority_baseline=max(map(references.count, data.labels)) / len(references),
        samples=[
            Sample(
                prompt=questions[index].prompt,
                reference=references[row],
                completions={name: texts[row] for name, texts in completions.items()},
            )
            for row, index in enumerate(fitting)
        ],
    )


def _correctness(metrics: Mapping[str, PerExampleMetrics]) -> dict[str, NDArray[np.float64]]:
    return {name: found.is_correct.astype(np.float64) for name, found in metrics.items()}


def sample_evenly(items: Sequence[_Item], limit: int | None) -> Sequence[_Item]:
    """Return at most `limit` evenly spaced items, because many files are sorted."""
    if limit is None or limit >= len(items):
        return items
    return [items[number * len(items) // limit] for number in range(limit)]
