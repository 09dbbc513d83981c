"""The forms in which a decoder sees a batch: padded rows, one sequence without padding, or prefix trees.

With a chat template, half the tokens of short examples are the same in all of them, and the rows that score
the labels of one prompt differ only at the end. Such rows are packed into one sequence as a prefix tree. Each
token keeps its position id, and the attention mask restricts it to its own branch, so the result is exact up
to rounding. `supports_packing` detects models that ignore such a mask.

Shapes: B rows, T length of the longest row, G packs, N tokens per pack, H hidden size. Negative token ids are
padding.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import numpy as np
import torch

from tier_local.common.devices import upload

if TYPE_CHECKING:
    from numpy.typing import NDArray
    from torch import Tensor
    from transformers import PretrainedConfig

_RELATIVE_TOLERANCE = {torch.float32: 1e-4, torch.bfloat16: 2e-2, torch.float16: 2e-3}
"""Allowed relative error between packed and unpacked hidden states."""
_BLOCK_WIDTHS = 6
"""A block costs about 24 H² FLOPs per token, plus 4 H per attended token: a ratio of 6 H to 1."""
_MAX_TOKENS = 2048
"""Maximum pack length. The mask, and in some architectures attention, need quadratic memory."""
_CONTEXT_LIMIT_KEY = re.compile(r"(window|window_size|chunk_size|positions|position_embeddings)$")


@dataclass(frozen=True, eq=False)
class PackedBatch:
    """A batch whose rows are arranged in packs.

    Attributes:
        tokens: Token ids, int64 `(G, N)`.
        position_ids: Each token's position in its original row, int64 `(G, N)`.
        attends: In prefix trees, whether a query token may attend to a key token, bool `(G, N, N)`.
        source_index: For each position of the original batch, its index in the flattened packs, int64 `(B,
            T)`. Arbitrary at padding. It stays on the CPU.
        lengths: The sequences into which each pack is divided. Attention never crosses from one to the next.
        is_fixed: Whether all such batches have the same shape.
    """

    tokens: Tensor
    position_ids: Tensor
    attends: Tensor | None
    source_index: Tensor
    lengths: tuple[int, ...]
    is_fixed: bool = False

    @classmethod
    def from_rows(cls, input_ids_BT: Tensor) -> PackedBatch:
        """Leave the rows as they are. Attention is causal, so padding on the right affects no token."""
        index_BT = torch.arange(input_ids_BT.numel()).view(input_ids_BT.shape)
        return cls(input_ids_BT, index_BT[:1].expand_as(index_BT), None, index_BT, (index_BT.shape[1],))

    @classmethod
    def concatenate(cls, input_ids_BT: Tensor, lengths: Sequence[int] | None = None) -> PackedBatch:
        """Put the rows into one pack, each as a sequence of its own.

        Args:
            input_ids_BT: Right-padded token ids, int64.
            lengths: For a fixed shape: the space for each row, and then that of any further sequences, which
                hold only padding. Default: the rows' own lengths.
        """
        rows_BT = input_ids_BT.numpy()
        is_token_BT = rows_BT >= 0
        sizes = is_token_BT.sum(axis=1) if lengths is None else np.array(lengths)
        starts = sizes.cumsum() - sizes
        index_BT = (starts[: len(rows_BT), None] + np.arange(rows_BT.shape[1])) * is_token_BT
        tokens_N = np.zeros(sizes.sum(), dtype=np.int64)
        tokens_N[index_BT[is_token_BT]] = rows_BT[is_token_BT]
        positions_N = np.arange(len(tokens_N)) - starts.repeat(sizes)
        tokens_1N, positions_1N = (torch.from_numpy(each[None]) for each in (tokens_N, positions_N))
        index = torch.from_numpy(index_BT)
        return cls(tokens_1N, positions_1N, None, index, tuple(sizes.tolist()), is_fixed=lengths is not None)

    @classmethod
    def build(cls, input_ids_BT: Tensor, hidden_size: int, max_tokens: int) -> PackedBatch | None:
        """Pack a batch's rows into fewer sequences, in which the prefixes that rows share appear only once.

        Chooses the number of rows per sequence (pack) that needs the fewest FLOPs.

        Args:
            input_ids_BT: Right-padded token ids, int64.
            hidden_size: The model's hidden size, for the cost estimate.
            max_tokens: Maximum length of a pack.

        Returns:
            The packed batch, or None if packing saves nothing.
        """
        rows_BT: NDArray[np.int64] = input_ids_BT.numpy()
        count = len(rows_BT)
        # In lexicographic order, each row shares its longest prefix with a neighbour.
        order_B = np.lexsort(rows_BT.T[::-1])
        rows_BT = rows_BT[order_B]
        lengths_B = (rows_BT >= 0).sum(axis=1)
        shared_B = np.zeros(count, dtype=np.int64)
        is_shared_BT = (rows_BT[1:] == rows_BT[:-1]) & (rows_BT[1:] >= 0)
        shared_B[1:] = np.cumprod(is_shared_BT, axis=1).sum(axis=1)

        def pack_tokens(rows: int) -> int:
            own_B = lengths_B - shared_B
            firsts = np.arange(0, count, rows)
            own_B[firsts] = lengths_B[firsts]
            return int(np.add.reduceat(own_B, firsts).max())

        def operations(rows: int) -> int:
            packs: int = -(-count // rows)
            tokens = pack_tokens(rows)
            return packs * tokens * (_BLOCK_WIDTHS * hidden_size + tokens)

        fitting = [rows for rows in range(2, count + 1) if pack_tokens(rows) <= max_tokens]
        rows = min([1, *fitting], key=operations)
        if rows == 1:
            return None
        *trees, sorted_index_BT = cls._as_trees(rows_BT, shared_B, rows, pack_tokens(rows))
        tokens, positions, attends = map(torch.from_numpy, trees)
        index_BT = torch.from_numpy(sorted_index_BT[np.argsort(order_B)])
        return cls(tokens, positions, attends, index_BT, (tokens.shape[1],))

    @staticmethod
    def _as_trees(
        rows_BT: NDArray[np.int64], shared_B: NDArray[np.int64], rows: int, pack_tokens: int
    ) -> tuple[NDArray[Any], ...]:
        """Build packs of `rows` rows; `shared_B` is each row's common prefix length with the previous."""
        count, longest = rows_BT.shape
        packs = -(-count // rows)
        index_BT = np.zeros_like(rows_BT)
        # Padding attends to itself, because a fully masked row would give NaN.
        attends_GNN = np.tile(np.eye(pack_tokens, dtype=np.bool_), (packs, 1, 1))
        tokens_GN, positions_GN = np.zeros((2, packs, pack_tokens), dtype=np.int64)
        causal_TT = np.tri(longest, dtype=np.bool_)
        used = 0
        for row, tokens_T in enumerate(rows_BT):
            pack, is_first = row // rows, row % rows == 0
            shared, used = (0, 0) if is_first else (shared_B[row], used)
            length = int((tokens_T >= 0).sum())
            index_T, own_T = index_BT[row, :length], np.arange(used, used + length - shared)
            index_T[:shared], index_T[shared:] = index_BT[row - 1, :shared], own_T
            tokens_GN[pack, own_T], positions_GN[pack, own_T] = (
                tokens_T[shared:length],
                np.arange(shared, length),
            )
            attends_GNN[pack][np.ix_(own_T, index_T)] = causal_TT[shared:length, :length]
            used += length - shared
        index_BT += np.arange(count)[:, None] // rows * pack_tokens
        return tokens_GN, positions_GN, attends_GNN, index_BT

    def to(self, device: torch.device) -> PackedBatch:
        """Return the batch on a device, with the token 0 as padding."""
        return replace(
            self,
            tokens=upload(self.tokens.clamp(min=0), device),
            position_ids=upload(self.position_ids.contiguous(), device),
            attends=None if self.attends is None else upload(self.attends, device),
        )

    def inputs(self, dtype: torch.dtype) -> dict[str, Tensor]:
        """Return `input_ids` and, for prefix trees, `position_ids` and `attention_mask`.

        The mask is additive, in `dtype`, with shape `(packs, 1, tokens, tokens)`. It lets a token attend only
        to itself and the earlier tokens of its own row.
        """
        if self.attends is None:
            return {"input_ids": self.tokens}
        mask_GNN = torch.zeros(self.attends.shape, dtype=dtype, device=self.attends.device)
        # Not the lowest finite number: a hostile adapter's attention scores could outweigh that, and let one
        # record change the losses of the others in its pack.
        mask_GNN.masked_fill_(~self.attends, -torch.inf)
        return {
            "input_ids": self.tokens,
            "position_ids": self.position_ids,
            "attention_mask": mask_GNN.unsqueeze(1),
        }

    def pack(self, hidden_BTH: Tensor, is_token_BT: Tensor) -> Tensor:
        """Arrange the rows' hidden states `(B, T, H)` like the packed tokens, `(G, N, H)`.

        A shared token gets its state from the first row that has it. `is_token_BT` is False at padding.
        """
        slots, first = np.unique(self.source_index[is_token_BT].numpy(), return_index=True)
        packed = hidden_BTH.new_zeros(self.tokens.numel(), hidden_BTH.shape[-1])
        packed[torch.from_numpy(slots)] = hidden_BTH[is_token_BT][torch.from_numpy(first)]
        return packed.view(*self.tokens.shape, -1)

    def unpack(self, hidden_GNH: Tensor) -> Tensor:
        """Gather packed hidden states `(G, N, H)` back into the original rows, `(B, T, H)`."""
        return hidden_GNH.flatten(0, 1)[upload(self.source_index, hidden_GNH.device)]

    def select(self, hidden_GNH: Tensor, rows: NDArray[np.int64], positions: NDArray[np.int64]) -> Tensor:
        """Gather the hidden states at some positions of the original rows, `(positions, H)`."""
        index = upload(self.source_index.numpy()[rows, positions], hidden_GNH.device)
        return hidden_GNH.flatten(0, 1).index_select(0, index)


def max_pack_length(config: PretrainedConfig) -> int:
    """Return the most tokens that may be packed into one sequence for this model; 0 if unknown.

    The sequence must fit every attention window and position table in `config`, such as `sliding_window`,
    `window_size`, `attention_chunk_size` or `n_positions`.
    """
    limits = [value for name, value in vars(config).items() if value and _CONTEXT_LIMIT_KEY.search(name)]
    return min(_MAX_TOKENS, *limits) if limits else 0


def supports_packing(forward: Callable[..., Tensor], device: torch.device, dtype: torch.dtype) -> bool:
    """Test whether a model gives the same hidden states when rows with a shared prefix are packed together.

    Runs two small forward passes. Returns False if the model ignores or rejects the custom attention mask.

    Args:
        forward: Takes the model's keyword arguments and returns its last hidden states.
        device: The model's device.
        dtype: The model's dtype, which sets the tolerance.
    """
    rows = [[1, 2, 3, 4, 5], [1, 2, 3, 6, 7], [1, 2, 9, 3, 1], [1, 2, 9, 8, 4]]
    input_ids_BT = torch.tensor(rows)
    packing = PackedBatch.build(input_ids_BT, hidden_size=1024, max_tokens=7)
    assert packing is not None
    try:
        with torch.no_grad():
            alone_BTH = forward(input_ids=upload(input_ids_BT, device))
            packed_BTH = packing.unpack(forward(**packing.to(device).inputs(dtype)))
    except (RuntimeError, TypeError, ValueError, AttributeError, IndexError):
        # The adapter prepends virtual tokens, or the architecture builds its own masks.
        return False
    relative_error = (packed_BTH - alone_BTH).float().norm() / alone_BTH.float().norm()
    return bool(relative_error < _RELATIVE_TOLERANCE.get(dtype, 0.0))
