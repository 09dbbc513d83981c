"""What a row of tokens is asked, and what it loses by its answer.

``NextTokenObjective``: the model is to say each learnt token; the loss is over the whole vocabulary. ``ClassificationObjective``: the
model is to say one of a few tokens after the row's end; the loss is over these alone.

A record of a task of choices with longer labels is as many rows as there are labels: the question with each
answer behind it. Their summed log-probabilities tell the labels apart.

Shapes: B rows, T tokens, N picked positions, V vocabulary, S labels.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

import numpy as np
import torch
from numpy.typing import NDArray
from torch.nn import functional

from tier_local.training.encoding import Example

if TYPE_CHECKING:
    from torch import Tensor

    from tier_local.training.encoding import Batch, Encoder


@dataclass(frozen=True, eq=False)
class TargetPositions:
    """The positions of a batch that answer something: row, place in the row, and what is right there (N)."""

    rows: NDArray[np.int64]
    places: NDArray[np.int64]
    targets: NDArray[np.int64]


class Objective(Protocol):
    """What the rows of one task are asked."""

    def to_learn(self, example: Example) -> Example:
        """The row that training sees of a record."""

    def to_measure(self, example: Example) -> Sequence[Example]:
        """The rows that a measurement needs of a record: one, or one for each label."""

    def picked(self, batch: Batch) -> TargetPositions:
        """The positions whose logits are needed."""

    def scores(self, logits_NV: Tensor) -> Tensor:
        """The logits among which the right one is told apart, in float32 or wider."""


class NextTokenObjective:
    """Every learnt token, over the whole vocabulary."""

    def __init__(self, answers: Sequence[Sequence[int]] = ()) -> None:
        self._answers = answers

    def to_learn(self, example: Example) -> Example:
        """The record itself, or the question with its answer."""
        return _append_completion(example, self._answers[example.stratum]) if self._answers else example

    def to_measure(self, example: Example) -> Sequence[Example]:
        """The record itself, or the question with each answer."""
        return [_append_completion(example, answer) for answer in self._answers] or [example]

    def picked(self, batch: Batch) -> TargetPositions:
        """The positions before the learnt tokens: each position says the next token."""
        rows, places = np.nonzero(batch.loss_mask[:, 1:])
        return TargetPositions(rows, places, batch.input_ids[rows, places + 1])

    def scores(self, logits_NV: Tensor) -> Tensor:
        """The whole vocabulary's."""
        return logits_NV.float()


class ClassificationObjective:
    """One of the labels' tokens, as the next after the question."""

    def __init__(self, answers_S: Sequence[int]) -> None:
        self._answers_S = torch.tensor(answers_S)

    def to_learn(self, example: Example) -> Example:
        """The question."""
        return example

    def to_measure(self, example: Example) -> Sequence[Example]:
        """The question."""
        return [example]

    def picked(self, batch: Batch) -> TargetPositions:
        """Each row's last position."""
        return TargetPositions(np.arange(len(batch.last_positions)), batch.last_positions, batch.strata)

    def scores(self, logits_NV: Tensor) -> Tensor:
        """The labels' (N, S), in float64: so few sums do not depend on how a device adds up."""
        return logits_NV[:, self._answers_S.to(logits_NV.device)].double()


def build_objective(encoder: Encoder) -> Objective:
    """What the encoder's records are asked; labels of one token each are told apart in one pass."""
    if encoder.label_token_ids and all(len(answer) == 1 for answer in encoder.label_token_ids):
        return ClassificationObjective([answer[0] for answer in encoder.label_token_ids])
    return NextTokenObjective(encoder.label_token_ids)


def per_position_loss(scores_N: Tensor, targets_N: Tensor) -> Tensor:
    """The loss at each position."""
    return functional.cross_entropy(scores_N, targets_N, reduction="none")


def _append_completion(question: Example, answer: Sequence[int]) -> Example:
    learnt = np.zeros(len(question.input_ids) + len(answer), dtype=np.bool_)
    learnt[len(question.input_ids) :] = True
    tokens = np.concatenate([question.input_ids, np.array(answer, dtype=np.int32)])
    return Example(tokens, learnt, question.stratum)
