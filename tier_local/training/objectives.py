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
    positions: NDArray[np.int64]
    targets: NDArray[np.int64]


class Objective(Protocol):
    """What the rows of one task are asked."""

    def training_row(self, example: Example) -> Example:
        """The row that training sees of a record."""

    def evaluation_rows(self, example: Example) -> Sequence[Example]:
        """The rows that a measurement needs of a record: one, or one for each label."""

    def target_positions(self, batch: Batch) -> TargetPositions:
        """The positions whose logits are needed."""

    def select_logits(self, logits_NV: Tensor) -> Tensor:
        """The logits among which the right one is told apart, in float32 or wider."""


class NextTokenObjective:
    """Every learnt token, over the whole vocabulary."""

    def __init__(self, label_token_ids: Sequence[Sequence[int]] = ()) -> None:
        self._label_token_ids = label_token_ids

    def training_row(self, example: Example) -> Example:
        """The record itself, or the question with its answer."""
        return (
            _append_completion(example, self._label_token_ids[example.stratum])
            if self._label_token_ids
            else example
        )

    def evaluation_rows(self, example: Example) -> Sequence[Example]:
        """The record itself, or the question with each answer."""
        return [_append_completion(example, completion) for completion in self._label_token_ids] or [example]

    def target_positions(self, batch: Batch) -> TargetPositions:
        """The positions before the learnt tokens: each position says the next token."""
        rows, positions = np.nonzero(batch.loss_mask[:, 1:])
        return TargetPositions(rows, positions, batch.input_ids[rows, positions + 1])

    def select_logits(self, logits_NV: Tensor) -> Tensor:
        """The whole vocabulary's."""
        return logits_NV.float()


class ClassificationObjective:
    """One of the labels' tokens, as the next after the question."""

    def __init__(self, label_ids_S: Sequence[int]) -> None:
        self._label_ids_S = torch.tensor(label_ids_S)

    def training_row(self, example: Example) -> Example:
        """The question."""
        return example

    def evaluation_rows(self, example: Example) -> Sequence[Example]:
        """The question."""
        return [example]

    def target_positions(self, batch: Batch) -> TargetPositions:
        """Each row's last position."""
        return TargetPositions(np.arange(len(batch.last_positions)), batch.last_positions, batch.strata)

    def select_logits(self, logits_NV: Tensor) -> Tensor:
        """The labels' (N, S), in float64: so few sums do not depend on how a device adds up."""
        return logits_NV[:, self._label_ids_S.to(logits_NV.device)].double()


def build_objective(encoder: Encoder) -> Objective:
    """What the encoder's records are asked; labels of one token each are told apart in one pass."""
    if encoder.label_token_ids and all(len(completion) == 1 for completion in encoder.label_token_ids):
        return ClassificationObjective([completion[0] for completion in encoder.label_token_ids])
    return NextTokenObjective(encoder.label_token_ids)


def per_position_loss(scores_N: Tensor, targets_N: Tensor) -> Tensor:
    """The loss at each position."""
    return functional.cross_entropy(scores_N, targets_N, reduction="none")


def _append_completion(prompt: Example, completion: Sequence[int]) -> Example:
    loss_mask = np.zeros(len(prompt.input_ids) + len(completion), dtype=np.bool_)
    loss_mask[len(prompt.input_ids) :] = True
    input_ids = np.concatenate([prompt.input_ids, np.array(completion, dtype=np.int32)])
    return Example(input_ids, loss_mask, prompt.stratum)
