"""Training objectives: next-token cross-entropy, and classification over label tokens.

Chat tasks use `NextTokenObjective`. Classification tasks use `ClassificationObjective` if every label is a
single token. With longer labels they use `NextTokenObjective`, and evaluation scores one row per label (the
prompt followed by that label) by its summed log-probability.

Shapes: B batch size, T sequence length, N target positions, V vocabulary size, S labels.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from tier_local.common.devices import upload
from tier_local.learning.kinds.language.encoding import Batch, Encoder, Example
from tier_local.learning.training.label_offsets import MASKED, adjust_logits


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
        label_shares: The task's mix of labels. Default: equal.
    """

    def __init__(
        self, label_token_ids: Sequence[Sequence[int]] = (), label_shares: Sequence[float] | None = None
    ) -> None:
        self._label_token_ids = label_token_ids
        self._shares_S = np.array(label_shares or [1.0] * len(label_token_ids))
        self._branches: defaultdict[tuple[int, ...], list[tuple[int, int]]] = defaultdict(list)
        """For each prefix of a label's tokens: the labels that continue it, each with its next token."""
        for label, tokens in enumerate(label_token_ids):
            for length, token in enumerate(tokens):
                self._branches[tuple(tokens[:length])].append((label, token))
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

    def count_targets(self, row: Example) -> int:
        """Return the number of a row's `target_positions`."""
        return int(np.count_nonzero(row.loss_mask[1:]))

    def target_positions(self, batch: Batch) -> TargetPositions:
        """Return a batch's positions whose next token is in the loss mask, with that token as target."""
        rows, positions = np.nonzero(batch.loss_mask[:, 1:])
        return TargetPositions(rows, positions, batch.input_ids[rows, positions + 1])

    def adjust(self, scores: Tensor, rows: Sequence[Example], positions: Sequence[int]) -> Tensor:
        """Add label offsets to the logits of the whole vocabulary in training, given each row and position.

        Where labels branch, a token gets the joint offset of the labels that it leads to. Along a label's
        tokens, these add up to the label's own offset and a constant.
        """
        if rows[0].label_offsets is None:
            return scores
        offsets_NV = np.zeros(scores.shape, dtype=np.float32)
        for offsets_V, row, position in zip(offsets_NV, rows, positions, strict=True):
            assert row.label_offsets is not None
            prefix = row.input_ids[row.loss_mask.argmax() : position + 1]
            labels, next_tokens = np.array(self._branches[tuple(prefix.tolist())]).T
            tokens, branches = np.unique(next_tokens, return_inverse=True)
            public = np.bincount(branches, self._shares_S[labels])
            local = np.bincount(branches, self._shares_S[labels] * np.exp(row.label_offsets[labels]))
            ratios = (local / local.sum()) / (public / public.sum())
            offsets_V[tokens] = np.log(ratios, out=np.full(len(tokens), MASKED), where=ratios > 0)
        return scores + upload(offsets_NV, scores.device)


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

    def count_targets(self, row: Example) -> int:
        """Return 1."""
        return 1

    def target_positions(self, batch: Batch) -> TargetPositions:
        """Return each row's last position, with its label index as the target."""
        return TargetPositions(np.arange(len(batch.last_positions)), batch.last_positions, batch.strata)

    def adjust(self, scores: Tensor, rows: Sequence[Example], positions: Sequence[int]) -> Tensor:
        """Add each row's offsets to its labels' logits."""
        return adjust_logits(scores, rows)


def build_objective(encoder: Encoder, label_shares: Sequence[float] | None = None) -> NextTokenObjective:
    """Return `ClassificationObjective` if all labels are single tokens, else `NextTokenObjective`."""
    if encoder.label_token_ids and all(len(completion) == 1 for completion in encoder.label_token_ids):
        return ClassificationObjective([completion[0] for completion in encoder.label_token_ids])
    return NextTokenObjective(encoder.label_token_ids, label_shares)


def _append_completion(prompt: Example, completion: Sequence[int]) -> Example:
    loss_mask = np.zeros(len(prompt.input_ids) + len(completion), dtype=np.bool_)
    loss_mask[len(prompt.input_ids) :] = True
    input_ids = np.concatenate([prompt.input_ids, np.array(completion, dtype=np.int32)])
    return replace(prompt, input_ids=input_ids, loss_mask=loss_mask)
