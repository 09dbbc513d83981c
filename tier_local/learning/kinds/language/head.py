"""A language model's losses from its hidden states, in chunks of positions whose logits take little memory.

Shapes: B batch size, N target positions, K positions in a chunk, H hidden size, S labels.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor
from torch.nn.functional import cross_entropy, pad

from tier_local.common.devices import upload
from tier_local.learning.kinds.language.encoding import Batch, Example
from tier_local.learning.kinds.language.objectives import NextTokenObjective, TargetPositions
from tier_local.learning.models.decoder import LanguageModel, LowerStates, PassOptions
from tier_local.learning.models.packing import PackedBatch

StateLookup = Callable[[Sequence[Example], PackedBatch], LowerStates | None]
"""Returns the cached output of the frozen blocks for some rows in their packed form, or None."""


@dataclass(frozen=True)
class Head:
    """The LM head under a task's objective.

    Attributes:
        model: The model.
        objective: The task's objective.
        chunk_size: Positions per call of the head.
        pads_chunks: Give every chunk in `backward` that size, so that no position's rounding depends on how
            many others there are.
    """

    model: LanguageModel
    objective: NextTokenObjective
    chunk_size: int
    pads_chunks: bool = False

    def decode(
        self,
        rows: Sequence[Example],
        options: PassOptions,
        look_up: StateLookup | None = None,
        pack: Callable[[Tensor], PackedBatch] | None = None,
    ) -> tuple[Tensor, TargetPositions]:
        """Run the decoder, and return the head's input `(N, H)` with the positions from which it comes.

        Args:
            rows: The rows of one pass.
            options: How to compute it.
            look_up: Gives the frozen blocks' output. Default: compute it.
            pack: Arranges the padded token ids. Default: the model's choice.
        """
        padded = Batch.collate(rows)
        batch = (pack or self.model.pack)(torch.from_numpy(padded.input_ids))
        hidden = self.model.decode(batch, padded.images, look_up(rows, batch) if look_up else None, options)
        positions = self.objective.target_positions(padded)
        return batch.select(hidden, positions.rows, positions.positions), positions

    def backward(
        self,
        hidden_NH: Tensor,
        batch: Sequence[Example],
        positions: TargetPositions,
        weights_B: NDArray[np.float64],
        options: PassOptions,
    ) -> Tensor:
        """Backpropagate the weighted token losses, and return each row's summed loss, float64 `(B,)`."""
        count, device = len(hidden_NH), self.model.device
        padding = -count % self.chunk_size if self.pads_chunks else 0
        rows_N, positions_N, targets = (
            np.pad(each, (0, padding), "edge") for each in vars(positions).values()
        )
        weights_N, targets_N = upload(weights_B[rows_N], device), upload(targets, device)
        losses, gradients = [], []
        # Backpropagate through the head chunk by chunk, and then once through the decoder.
        for chunk, hidden_KH in self._split(pad(hidden_NH.detach(), (0, 0, 0, padding))):
            hidden_KH.requires_grad_()
            if batch[0].label_offsets is None and self.objective.scored_tokens is None:
                losses_K = self.model.token_losses(hidden_KH, targets_N[chunk], options)
            else:
                rows = [batch[row] for row in rows_N[chunk]]
                scores = self.objective.adjust(self._score(hidden_KH), rows, positions_N[chunk].tolist())
                losses_K = cross_entropy(scores, targets_N[chunk], reduction="none")
            (losses_K * weights_N[chunk]).sum().backward()  # type: ignore[no-untyped-call]
            assert hidden_KH.grad is not None
            losses.append(losses_K.detach())
            gradients.append(hidden_KH.grad)
        # It does not if only the head has an adapter.
        if hidden_NH.requires_grad:
            hidden_NH.backward(torch.cat(gradients)[:count])  # type: ignore[no-untyped-call]
        losses_N = torch.cat(losses)[:count].double()
        return losses_N.new_zeros(len(batch)).index_add_(0, upload(positions.rows, device), losses_N)

    def evaluate(
        self, hidden_NH: Tensor, positions: TargetPositions, options: PassOptions
    ) -> tuple[Tensor, Tensor | None]:
        """Return the losses `(N,)` and, if every label is one token, the labels' logits `(N, S)`."""
        targets_N = upload(positions.targets, self.model.device)
        if self.objective.scored_tokens is None:
            losses = [
                self.model.token_losses(each, targets_N[chunk], options)
                for chunk, each in self._split(hidden_NH)
            ]
            return torch.cat(losses), None
        scores_NS = torch.cat([self._score(each) for _, each in self._split(hidden_NH)])
        return cross_entropy(scores_NS, targets_N, reduction="none"), scores_NS

    def _score(self, hidden_KH: Tensor) -> Tensor:
        """Return the objective's logits. Those of labels are float64, so that their order does not matter."""
        logits = self.model.logits(hidden_KH, self.objective.scored_tokens)
        return logits.float() if self.objective.scored_tokens is None else logits.double()

    def _split(self, hidden_NH: Tensor) -> Iterator[tuple[slice, Tensor]]:
        for start in range(0, len(hidden_NH), self.chunk_size):
            chunk = slice(start, start + self.chunk_size)
            yield chunk, hidden_NH[chunk]
