"""Training objectives: next-token cross-entropy, and classification over label tokens.

Chat tasks use `NextTokenObjective`. Classification tasks use `ClassificationObjective` if every label is a
single token. With longer labels they use `NextTokenObjective`, and evaluation scores one row per label (the
prompt followed by that label) by its summed log-probability.

Shapes: B batch size, T sequence length, N target positions, V vocabulary size, S labels.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from tier_local.kinds.language.encoding import Batch, Encoder, Example


@dataclass(frozen=True, eq=False)
class TargetPositions:
    """The positions in a batch at which the loss is computed.

    Attributes:
        rows: Row index of each position, int64 `(N,)`.
        positions: Index within the row, int64 `(N,)`.
        targets: Target class (a token id or a label index), int64 `(N,)`.
    """

    rows: NDArray[np.int64]
    positions: NDArray[np.int64]
    targets: NDArray[np.int64]


class NextTokenObjective:
    """Cross-entropy over the whole vocabulary, for every token in the loss mask.

    Args:
        label_token_ids: Token ids of each label in a classification task; empty in a chat task.
    """

    def __init__(self, label_token_ids: Sequence[Sequence[int]] = ()) -> None:
        self._label_token_ids = label_token_ids
        self.scored_tokens: Tensor | None = None
        """The ids of the tokens whose logits enter the loss, or None for the whole vocabulary."""

    def training_row(self, example: Example) -> Example:
        """Return the token sequence to train on: the example, plus its label in a classification task."""
        return (
            _append_completion(example, self._label_token_ids[example.stratum])
            if self._label_token_ids
            else example
        )

    def evaluation_rows(self, example: Example) -> Sequence[Example]:
        """Return the token sequences to score: the example, or in a classification task one copy per label.

        Each copy has that label's tokens appended.
        """
        return [_append_completion(example, completion) for completion in self._label_token_ids] or [example]

    def target_positions(self, batch: Batch) -> TargetPositions:
        """Return a batch's positions whose next token is in the loss mask, with that token as target."""
        rows, positions = np.nonzero(batch.loss_mask[:, 1:])
        return TargetPositions(rows, positions, batch.input_ids[rows, positions + 1])

    def select_logits(self, logits_NV: Tensor) -> Tensor:
        """Return the `(N, vocabulary)` logits as float32; next-token loss uses the whole vocabulary."""
        return logits_NV.float()


class ClassificationObjective(NextTokenObjective):
    """Cross-entropy over single-token labels, predicted at the last position of the prompt.

    Args:
        label_ids_S: The token id of each label.
    """

    scored_tokens: Tensor

    def __init__(self, label_ids_S: Sequence[int]) -> None:
        # No label is appended to a row, since one forward pass scores all of them.
        super().__init__(label_token_ids=())
        self.scored_tokens = torch.tensor(label_ids_S)

    def target_positions(self, batch: Batch) -> TargetPositions:
        """Return each row's last position, with its label index as the target."""
        return TargetPositions(np.arange(len(batch.last_positions)), batch.last_positions, batch.strata)

    def select_logits(self, logits_NV: Tensor) -> Tensor:
        """Reduce `(N, vocabulary)` logits to those of the labels' tokens, `(N, labels)`.

        The result is float64, so that summation order does not matter.
        """
        return logits_NV[:, self.scored_tokens.to(logits_NV.device)].double()


def build_objective(encoder: Encoder) -> NextTokenObjective:
    """Return `ClassificationObjective` if all labels are single tokens, else `NextTokenObjective`."""
    if encoder.label_token_ids and all(len(completion) == 1 for completion in encoder.label_token_ids):
        return ClassificationObjective([completion[0] for completion in encoder.label_token_ids])
    return NextTokenObjective(encoder.label_token_ids)


def _append_completion(prompt: Example, completion: Sequence[int]) -> Example:
    loss_mask = np.zeros(len(prompt.input_ids) + len(completion), dtype=np.bool_)
    loss_mask[len(prompt.input_ids) :] = True
    input_ids = np.concatenate([prompt.input_ids, np.array(completion, dtype=np.int32)])
    return Example(input_ids, loss_mask, prompt.stratum)
