"""An in-memory cache of the activations of the frozen blocks below the adapter.

These blocks give an example the same hidden states in every step and for every adapter. With the states
cached, a forward pass skips them. `ActivationCache.is_exact` verifies that the architecture allows it.

Rounding depends on which examples share a forward pass. States are therefore computed and cached for whole
groups of examples, which only the dataset and the token budget determine. A result is then bit-identical
whether the cache was warm, cold or partly evicted.

Shapes: B batch size, T sequence length, H hidden size.
"""

from collections import OrderedDict, defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress

import numpy as np
import torch
from torch import Tensor
from torch.nn.utils.rnn import pad_sequence

from tier_local.common.devices import upload
from tier_local.learning.kinds.language.encoding import Batch, Example, batches_by_length
from tier_local.learning.models.decoder import ARCHITECTURE_ERRORS, LanguageModel, LowerStates
from tier_local.learning.models.packing import PackedBatch
from tier_local.learning.training.token_budget import TokenBudget

MAX_BYTES = 512 << 20
_GROUP_TOKENS = 768
"""Enough for efficient matrix products. A larger group computes more examples that no step may use."""

Groups = Mapping[Example, Sequence[Example]]
"""For each example, the examples with which its activations are computed, including itself."""


def group_examples(examples: Sequence[Example]) -> Groups:
    """Divide a dataset into groups of examples of similar length, whose activations are computed together."""
    groups: dict[Example, Sequence[Example]] = {}
    for indices, _ in batches_by_length(examples, _GROUP_TOKENS):
        group = [examples[index] for index in indices]
        groups |= dict.fromkeys(group, group)
    return groups


def group_examples_of_equal_length(examples: Sequence[Example]) -> Groups:
    """Like `group_examples`, for patients who must not influence each other.

    A model may choose its position embeddings by the longest row of a pass, as with LongRoPE.
    """
    by_length = defaultdict(list)
    for example in examples:
        by_length[example.length].append(example)
    return {row: group for similar in by_length.values() for row, group in group_examples(similar).items()}


class ActivationCache:
    """LRU cache, in main memory, of the output of a model's frozen lower blocks.

    Args:
        model: The model.
        frozen_blocks: The number of its transformer blocks below the lowest adapted one; at least one.
        max_bytes: Size limit. The latest group is kept even if it is larger.
        packs_groups: Whether a group is packed. Only a mask then separates its rows, which crafted weights
            could outweigh.

    Attributes:
        size_bytes: Current size of the cached activations.
    """

    def __init__(
        self,
        model: LanguageModel,
        frozen_blocks: int,
        max_bytes: int = MAX_BYTES,
        *,
        packs_groups: bool = True,
    ) -> None:
        self._model, self._blocks, self._max_bytes = model, frozen_blocks, max_bytes
        self._states: OrderedDict[tuple[object, ...], list[Tensor]] = OrderedDict()
        self._packs_groups = packs_groups
        self.size_bytes = 0

    def can_hold(self, tokens: int) -> bool:
        """Return whether the activations of this many tokens fit into the cache."""
        return tokens * self._model.hidden_state_bytes <= self._max_bytes

    def look_up(
        self,
        rows: Sequence[Example],
        batch: PackedBatch,
        groups: Groups | None = None,
        budget: TokenBudget | None = None,
    ) -> LowerStates:
        """Return the frozen blocks' output for a batch, on the model's device.

        Args:
            rows: The batch's rows. Missing activations are computed and cached.
            batch: The form in which the decoder sees them.
            groups: The result of `group_examples` for the dataset. A row without a group, such as a window
                of a long record, is computed alone. Default: the batch is one group.
            budget: Divides each of the `groups`, which can be larger than the batch. Default: no limit.
        """
        if groups is None:
            return self._pack(self._lookup(rows), batch)
        budget = budget or TokenBudget()
        return self._pack([self._lookup_row(row, groups.get(row, [row]), budget) for row in rows], batch)

    @torch.no_grad()
    def is_exact(self) -> bool:
        """Test on synthetic tokens whether skipping the frozen blocks reproduces a full forward pass."""
        rows = [Example.from_prompt(np.array(tokens, dtype=np.int32)) for tokens in ([1, 2, 3], [1, 2, 4])]
        batch = self._model.pack(torch.from_numpy(Batch.collate(rows).input_ids))
        try:
            split = self._model.decode(batch, lower=self._pack(self._run_lower(rows), batch))
        except ARCHITECTURE_ERRORS:
            # This architecture passes more than hidden states between its blocks.
            return False
        return torch.equal(split, self._model.decode(batch))

    def _lookup_row(self, row: Example, group: Sequence[Example], budget: TokenBudget) -> Tensor:
        def lookup(part: slice) -> list[Tensor]:
            return self._lookup(group[part]) if row in group[part] else []

        # Another member's error must not become this row's. Its own error recurs below.
        with suppress(Exception), self._model.set_packing(self._packs_groups):
            for part, states in budget.map(lookup, [each.length for each in group]):
                if states:
                    return states[group[part].index(row)]
        return self._lookup([row])[0]

    def _lookup(self, group: Sequence[Example]) -> list[Tensor]:
        key = tuple((row.input_ids.tobytes(), row.image) for row in group)
        if key not in self._states:
            states = self._run_lower(group)
            if not all(each.isfinite().all() for each in states):
                # A NaN spreads through attention to all rows of a pack.
                states = [self._run_lower([row])[0] for row in group]
            self.size_bytes += sum(each.nbytes for each in states)
            while self._states and self.size_bytes > self._max_bytes:
                self.size_bytes -= sum(each.nbytes for each in self._states.popitem(last=False)[1])
            self._states[key] = states
        self._states.move_to_end(key)
        return self._states[key]

    @torch.no_grad()
    def _run_lower(self, rows: Sequence[Example]) -> list[Tensor]:
        """Return each row's `(T, H)` output of the frozen blocks."""
        padded = Batch.collate(rows)
        batch = self._model.pack(torch.from_numpy(padded.input_ids))
        hidden_BTH = batch.unpack(
            self._model.decode_lower(batch, padded.images, self._blocks).hidden_GNH.cpu()
        )
        return [each[: row.length].clone() for each, row in zip(hidden_BTH, rows, strict=True)]

    def _pack(self, states: list[Tensor], batch: PackedBatch) -> LowerStates:
        hidden_BTH = pad_sequence(states, batch_first=True)
        is_token_BT = torch.arange(hidden_BTH.shape[1]) < torch.tensor(list(map(len, states)))[:, None]
        return LowerStates(self._blocks, upload(batch.pack(hidden_BTH, is_token_BT), self._model.device))
