"""Was it worth it: the base model and adapters on public records, side by side, with 95 % intervals.

Shapes: B records.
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
from contracts.task.data import ChatData, ChoicesData
from tier_local.data.model_size import get_context_length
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
from tier_local.training.learner import PerExampleMetrics
from tier_local.training.records import Message, Record

_MAX_CONTEXT_TOKENS = 1 << 16
_COMPLETION_TOKENS = 16
"""For the answer to a question of a medical set."""

_Item = TypeVar("_Item")


class _Part(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")


class Sample(_Part):
    """One question, its answer in the file, and what each model wrote."""

    prompt: str
    reference: str
    completions: dict[str, str]


class StratumCount(_Part):
    """How many records a stratum has, and how many of them a model answers correctly."""

    name: str
    records: int
    correct: int


class EvaluationReport(_Part):
    """Models on public records."""

    task_digest: Digest
    records: int
    too_long: int
    """Records left out because they are longer than the task, or the model, allows."""
    generated: int
    """Records to which each model wrote an answer of its own."""
    majority_baseline: float | None
    """The accuracy of always giving the answer that is right most often."""
    models: dict[str, dict[Metric, MetricResult]]
    strata: dict[str, tuple[StratumCount, ...]]
    """By model, where it chooses among the task's labels; only strata that have records."""
    samples: tuple[Sample, ...]
    seconds: float


@dataclass(frozen=True)
class EvaluationLimits:
    """How many records are measured (None: all), how many get a written answer, and how many are shown."""

    max_records: int | None = None
    num_generated: int = 0
    num_samples: int = 0


def evaluate(
    spec: TaskSpec,
    model_folder: Path,
    adapters: Mapping[str, Tensors],
    records: Sequence[Record] | Benchmark,
    amounts: EvaluationLimits,
    threads: int,
    say: ProgressCallback = lambda *_: None,
) -> EvaluationReport:
    """Measure the base model and the adapters on the task's own kind of records, or on a medical set.

    Raises:
        InvalidInputError: no record can be used.
    """
    started = time.monotonic()
    if isinstance(records, Benchmark):
        data = _benchmark_data_spec(records, spec, model_folder)
        models = ModelComparison(spec, data, model_folder, adapters, threads, say)
        found = _evaluate_benchmark(models, data, _sample_evenly(records.questions, amounts.max_records))
    else:
        models = ModelComparison(spec, spec.data, model_folder, adapters, threads, say)
        found = _evaluate_records(models, spec.data, _sample_evenly(records, amounts.max_records), amounts)
    return EvaluationReport(
        task_digest=spec.digest,
        records=found.records,
        too_long=found.too_long,
        generated=len(found.answers),
        majority_baseline=found.majority_baseline,
        models=summarize_metrics(found.columns),
        strata=found.strata,
        samples=tuple(_sample_evenly(found.answers, amounts.num_samples)),
        seconds=round(time.monotonic() - started, 3),
    )


@dataclass(frozen=True, eq=False)
class _Results:
    records: int
    too_long: int
    columns: Sequence[MetricValues]
    majority_baseline: float | None
    answers: Sequence[Sample]
    strata: dict[str, tuple[StratumCount, ...]] = field(default_factory=dict)


def _evaluate_records(
    models: ModelComparison,
    data: ChatData | ChoicesData,
    records: Sequence[Record],
    amounts: EvaluationLimits,
) -> _Results:
    encoded = models.encoder.encode(records)
    strata_B = np.array([example.stratum for example in encoded.examples])
    counts = np.bincount(strata_B)
    counted_B = counts[strata_B] >= data.min_stratum_records
    if not counted_B.any():
        raise InvalidInputError(f"no stratum has the task's {data.min_stratum_records} records")
    measured = models.evaluate(encoded.examples)
    losses = {name: found.losses_nats[counted_B] for name, found in measured.items()}
    columns = [MetricValues(Metric.LOSS_NATS, losses, strata_B[counted_B])]
    if isinstance(data, ChoicesData):
        answers = _generate_labels(models, data, _sample_evenly(records, amounts.num_samples))
        columns.append(MetricValues(Metric.ACCURACY, _correctness(measured)))
        commonest = float(counts.max() / counts.sum())
        strata = {
            name: _count_by_stratum(data.labels, strata_B, found.is_correct)
            for name, found in measured.items()
        }
    else:
        answers = _generate_last_turns(
            models, data, _sample_evenly(records, max(amounts.num_generated, amounts.num_samples))
        )
        columns += _text_metrics(answers)
        commonest, strata = None, {}
    return _Results(len(encoded.examples), encoded.too_long, columns, commonest, answers, strata)


def _count_by_stratum(
    names: Sequence[str], strata_B: NDArray[np.int64], right_B: NDArray[np.bool_]
) -> tuple[StratumCount, ...]:
    return tuple(
        StratumCount(name=name, records=len(right), correct=int(right.sum()))
        for place, name in enumerate(names)
        if len(right := right_B[strata_B == place])
    )


def _generate_labels(models: ModelComparison, data: ChoicesData, records: Sequence[Record]) -> list[Sample]:
    """What the models write where a label is wanted: they are not held to the labels."""
    max_tokens = max(map(len, models.encoder.label_token_ids))
    asked = [record.messages for record in records]
    return _generate_samples(
        models, data, asked, [data.answers[record.stratum] for record in records], max_tokens
    )


def _generate_last_turns(models: ModelComparison, data: ChatData, records: Sequence[Record]) -> list[Sample]:
    """What the models write in the place of each record's last answer."""
    right = [record.messages[-1].content.strip() for record in records]
    lengths = [len(models.tokenizer(text, add_special_tokens=False).input_ids) for text in right]
    # One more for the token that ends it.
    max_tokens = min(max(lengths, default=0) + 1, data.max_tokens)
    return _generate_samples(models, data, [record.messages[:-1] for record in records], right, max_tokens)


def _generate_samples(
    models: ModelComparison,
    data: ChatData | ChoicesData,
    asked: Sequence[Sequence[Message]],
    right: Sequence[str],
    max_tokens: int,
) -> list[Sample]:
    questions = [models.encoder.encode_prompt(messages) for messages in asked]
    fitting = [place for place, question in enumerate(questions) if len(question) < data.max_tokens]
    written = models.generate([questions[place] for place in fitting], max_tokens)
    return [
        Sample(
            prompt=asked[place][-1].content,
            reference=right[place],
            completions={name: models.decode(answers[row]) for name, answers in written.items()},
        )
        for row, place in enumerate(fitting)
    ]


def _text_metrics(answers: Sequence[Sample]) -> list[MetricValues]:
    """How near the written answers are to those in the file."""
    if not answers:
        return []
    from sacrebleu.metrics.chrf import CHRF

    chrf = CHRF()
    scores: dict[Metric, Callable[[str, str], float]] = {
        Metric.EXACT_MATCH: lambda written, right: float(written == right),
        Metric.CHRF: lambda written, right: chrf.sentence_score(written, [right]).score,
    }
    names = answers[0].completions
    return [
        MetricValues(
            metric,
            {
                name: np.array([score(each.completions[name], each.reference) for each in answers])
                for name in names
            },
        )
        for metric, score in scores.items()
    ]


def _benchmark_data_spec(found: Benchmark, spec: TaskSpec, folder: Path) -> ChoicesData:
    """How a medical set is asked by the task's own template."""
    context = get_context_length(folder) or _MAX_CONTEXT_TOKENS
    return ChoicesData(
        kind="choices",
        template=spec.data.template,
        labels=found.labels,
        max_tokens=min(context, _MAX_CONTEXT_TOKENS),
    )


def _evaluate_benchmark(
    models: ModelComparison, data: ChoicesData, questions: Sequence[Question]
) -> _Results:
    """A medical set in both ways: the likeliest answer, and the board's."""
    asked = [(Message(role="user", content=each.prompt.rstrip()),) for each in questions]
    by_board = [
        np.array(models.tokenizer(format_leaderboard_prompt(each)).input_ids, dtype=np.int32)
        for each in questions
    ]
    most = data.max_tokens - _COMPLETION_TOKENS
    fitting = [
        place
        for place, messages in enumerate(asked)
        if max(len(by_board[place]), len(models.encoder.encode_prompt(messages))) <= most
    ]
    if not fitting:
        raise InvalidInputError(
            f"every question is longer than the {data.max_tokens} tokens that the model can read"
        )
    rights = [questions[place].label for place in fitting]
    records = [Record(asked[place], data.labels.index(questions[place].label)) for place in fitting]
    measured = models.evaluate(models.encoder.encode(records).examples)
    lengths = [len(models.tokenizer(right, add_special_tokens=False).input_ids) for right in rights]
    max_tokens = [lengths[place - place % LEADERBOARD_BATCH_SIZE] for place in range(len(rights))]
    written = {
        name: [models.decode(tokens[:most]) for tokens, most in zip(answers, max_tokens, strict=True)]
        for name, answers in models.generate([by_board[place] for place in fitting], max(max_tokens)).items()
    }
    read = {
        name: np.array(
            [
                parse_leaderboard_completion(text, data.labels) == right
                for text, right in zip(texts, rights, strict=True)
            ],
            dtype=np.float64,
        )
        for name, texts in written.items()
    }
    return _Results(
        records=len(records),
        too_long=len(questions) - len(records),
        columns=[
            MetricValues(Metric.ACCURACY, _correctness(measured)),
            MetricValues(Metric.LEADERBOARD_ACCURACY, read),
        ],
        majority_baseline=max(map(rights.count, data.labels)) / len(rights),
        answers=[
            Sample(
                prompt=questions[place].prompt,
                reference=rights[row],
                completions={name: texts[row] for name, texts in written.items()},
            )
            for row, place in enumerate(fitting)
        ],
    )


def _correctness(measured: Mapping[str, PerExampleMetrics]) -> dict[str, NDArray[np.float64]]:
    return {name: found.is_correct.astype(np.float64) for name, found in measured.items()}


def _sample_evenly(items: Sequence[_Item], most: int | None) -> Sequence[_Item]:
    """At most so many, from all over the file: many files are sorted."""
    if most is None or most >= len(items):
        return items
    return [items[number * len(items) // most] for number in range(most)]
