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
from tier_local.data.sizes import positions_of
from tier_local.errors import BadInput
from tier_local.evaluation.comparison import Column, Figure, Metric, Models, Say, figures_of
from tier_local.evaluation.medical_sets import BOARD_BATCH_RECORDS, Question, Questions, board_reads, framed
from tier_local.training.learner import OfRecords
from tier_local.training.records import Message, Record

_MAX_CONTEXT_TOKENS = 1 << 16
_ROOM_TOKENS = 16
"""For the answer to a question of a medical set."""

_Item = TypeVar("_Item")


class _Part(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")


class ShownAnswers(_Part):
    """One question, its answer in the file, and what each model wrote."""

    question: str
    right: str
    written: dict[str, str]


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
    written: int
    """Records to which each model wrote an answer of its own."""
    always_commonest: float | None
    """The accuracy of always giving the answer that is right most often."""
    models: dict[str, dict[Metric, Figure]]
    strata: dict[str, tuple[StratumCount, ...]]
    """By model, where it chooses among the task's labels; only strata that have records."""
    answers: tuple[ShownAnswers, ...]
    seconds: float


@dataclass(frozen=True)
class Amounts:
    """How many records are measured (None: all), how many get a written answer, and how many are shown."""

    records: int | None = None
    written: int = 0
    shown: int = 0


def evaluate(
    spec: TaskSpec,
    model_folder: Path,
    adapters: Mapping[str, Tensors],
    records: Sequence[Record] | Questions,
    amounts: Amounts,
    threads: int,
    say: Say = lambda *_: None,
) -> EvaluationReport:
    """Measure the base model and the adapters on the task's own kind of records, or on a medical set.

    Raises:
        BadInput: no record can be used.
    """
    started = time.monotonic()
    if isinstance(records, Questions):
        data = _data_of(records, spec, model_folder)
        models = Models(spec, data, model_folder, adapters, threads, say)
        found = _on_questions(models, data, _spread(records.questions, amounts.records))
    else:
        models = Models(spec, spec.data, model_folder, adapters, threads, say)
        found = _on_records(models, spec.data, _spread(records, amounts.records), amounts)
    return EvaluationReport(
        task_digest=spec.digest,
        records=found.records,
        too_long=found.too_long,
        written=len(found.answers),
        always_commonest=found.always_commonest,
        models=figures_of(found.columns),
        strata=found.strata,
        answers=tuple(_spread(found.answers, amounts.shown)),
        seconds=round(time.monotonic() - started, 3),
    )


@dataclass(frozen=True, eq=False)
class _Found:
    records: int
    too_long: int
    columns: Sequence[Column]
    always_commonest: float | None
    answers: Sequence[ShownAnswers]
    strata: dict[str, tuple[StratumCount, ...]] = field(default_factory=dict)


def _on_records(
    models: Models, data: ChatData | ChoicesData, records: Sequence[Record], amounts: Amounts
) -> _Found:
    encoded = models.encoder.encode(records)
    strata_B = np.array([example.stratum for example in encoded.examples])
    counts = np.bincount(strata_B)
    counted_B = counts[strata_B] >= data.min_stratum_records
    if not counted_B.any():
        raise BadInput(f"no stratum has the task's {data.min_stratum_records} records")
    measured = models.measure(encoded.examples)
    losses = {name: found.losses_nats[counted_B] for name, found in measured.items()}
    columns = [Column(Metric.LOSS_NATS, losses, strata_B[counted_B])]
    if isinstance(data, ChoicesData):
        answers = _choose(models, data, _spread(records, amounts.shown))
        columns.append(Column(Metric.ACCURACY, _shares(measured)))
        commonest = float(counts.max() / counts.sum())
        strata = {name: _by_stratum(data.labels, strata_B, found.right) for name, found in measured.items()}
    else:
        answers = _converse(models, data, _spread(records, max(amounts.written, amounts.shown)))
        columns += _compared(answers)
        commonest, strata = None, {}
    return _Found(len(encoded.examples), encoded.too_long, columns, commonest, answers, strata)


def _by_stratum(
    names: Sequence[str], strata_B: NDArray[np.int64], right_B: NDArray[np.bool_]
) -> tuple[StratumCount, ...]:
    return tuple(
        StratumCount(name=name, records=len(right), correct=int(right.sum()))
        for place, name in enumerate(names)
        if len(right := right_B[strata_B == place])
    )


def _choose(models: Models, data: ChoicesData, records: Sequence[Record]) -> list[ShownAnswers]:
    """What the models write where a label is wanted: they are not held to the labels."""
    max_tokens = max(map(len, models.encoder.answers))
    asked = [record.messages for record in records]
    return _write(models, data, asked, [data.answers[record.stratum] for record in records], max_tokens)


def _converse(models: Models, data: ChatData, records: Sequence[Record]) -> list[ShownAnswers]:
    """What the models write in the place of each record's last answer."""
    right = [record.messages[-1].content.strip() for record in records]
    lengths = [len(models.tokenizer(text, add_special_tokens=False).input_ids) for text in right]
    # One more for the token that ends it.
    max_tokens = min(max(lengths, default=0) + 1, data.max_tokens)
    return _write(models, data, [record.messages[:-1] for record in records], right, max_tokens)


def _write(
    models: Models,
    data: ChatData | ChoicesData,
    asked: Sequence[Sequence[Message]],
    right: Sequence[str],
    max_tokens: int,
) -> list[ShownAnswers]:
    questions = [models.encoder.asked(messages) for messages in asked]
    fitting = [place for place, question in enumerate(questions) if len(question) < data.max_tokens]
    written = models.write([questions[place] for place in fitting], max_tokens)
    return [
        ShownAnswers(
            question=asked[place][-1].content,
            right=right[place],
            written={name: models.text(answers[row]) for name, answers in written.items()},
        )
        for row, place in enumerate(fitting)
    ]


def _compared(answers: Sequence[ShownAnswers]) -> list[Column]:
    """How near the written answers are to those in the file."""
    if not answers:
        return []
    from sacrebleu.metrics.chrf import CHRF

    chrf = CHRF()
    scores: dict[Metric, Callable[[str, str], float]] = {
        Metric.EXACT_MATCH: lambda written, right: float(written == right),
        Metric.CHRF: lambda written, right: chrf.sentence_score(written, [right]).score,
    }
    names = answers[0].written
    return [
        Column(
            metric,
            {name: np.array([score(each.written[name], each.right) for each in answers]) for name in names},
        )
        for metric, score in scores.items()
    ]


def _data_of(found: Questions, spec: TaskSpec, folder: Path) -> ChoicesData:
    """How a medical set is asked by the task's own template."""
    context = positions_of(folder) or _MAX_CONTEXT_TOKENS
    return ChoicesData(
        kind="choices",
        template=spec.data.template,
        labels=found.answers,
        max_tokens=min(context, _MAX_CONTEXT_TOKENS),
    )


def _on_questions(models: Models, data: ChoicesData, questions: Sequence[Question]) -> _Found:
    """A medical set in both ways: the likeliest answer, and the board's."""
    asked = [(Message(role="user", content=each.text.rstrip()),) for each in questions]
    by_board = [np.array(models.tokenizer(framed(each)).input_ids, dtype=np.int32) for each in questions]
    most = data.max_tokens - _ROOM_TOKENS
    fitting = [
        place
        for place, messages in enumerate(asked)
        if max(len(by_board[place]), len(models.encoder.asked(messages))) <= most
    ]
    if not fitting:
        raise BadInput(f"every question is longer than the {data.max_tokens} tokens that the model can read")
    rights = [questions[place].answer for place in fitting]
    records = [Record(asked[place], data.labels.index(questions[place].answer)) for place in fitting]
    measured = models.measure(models.encoder.encode(records).examples)
    lengths = [len(models.tokenizer(right, add_special_tokens=False).input_ids) for right in rights]
    max_tokens = [lengths[place - place % BOARD_BATCH_RECORDS] for place in range(len(rights))]
    written = {
        name: [models.text(tokens[:most]) for tokens, most in zip(answers, max_tokens, strict=True)]
        for name, answers in models.write([by_board[place] for place in fitting], max(max_tokens)).items()
    }
    read = {
        name: np.array(
            [board_reads(text, data.labels) == right for text, right in zip(texts, rights, strict=True)],
            dtype=np.float64,
        )
        for name, texts in written.items()
    }
    return _Found(
        records=len(records),
        too_long=len(questions) - len(records),
        columns=[Column(Metric.ACCURACY, _shares(measured)), Column(Metric.BOARD_ACCURACY, read)],
        always_commonest=max(map(rights.count, data.labels)) / len(rights),
        answers=[
            ShownAnswers(
                question=questions[place].text,
                right=rights[row],
                written={name: texts[row] for name, texts in written.items()},
            )
            for row, place in enumerate(fitting)
        ],
    )


def _shares(measured: Mapping[str, OfRecords]) -> dict[str, NDArray[np.float64]]:
    return {name: found.right.astype(np.float64) for name, found in measured.items()}


def _spread(items: Sequence[_Item], most: int | None) -> Sequence[_Item]:
    """At most so many, from all over the file: many files are sorted."""
    if most is None or most >= len(items):
        return items
    return [items[number * len(items) // most] for number in range(most)]
