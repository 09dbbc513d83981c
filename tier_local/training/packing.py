"""Rows that begin alike, read as one: what they have in common is computed once.

With a chat template, half the tokens of short records are the same in all of them; a question with each of
its answers behind it is the same but for these. Such rows are put into packs as the branches of a tree: a
token stands there once for all rows that are alike up to it. It keeps its position, and a mask lets it see no
branch but its own. That is exact but for rounding. A model whose blocks do not heed such a mask is found out
by ``supports_packing``.

Shapes: B rows, T tokens of the longest row (below 0: none), G packs, N tokens of a pack, H hidden size.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

import numpy as np
import torch

if TYPE_CHECKING:
    from numpy.typing import NDArray
    from torch import Tensor
    from transformers import PretrainedConfig

_RELATIVE_TOLERANCE = {torch.float32: 1e-4, torch.bfloat16: 2e-2, torch.float16: 2e-3}
"""How far the states of both ways may lie apart, by their size."""
_BLOCK_WIDTHS = 6
"""A token costs a block about 24 H² operations, and 4 H more for each token that its attention goes over."""
_MAX_TOKENS = 2048
"""Of a pack: the mask, and in some families the attention's weights, take memory by its square."""
_CONTEXT_LIMIT_KEY = re.compile(r"(window|window_size|chunk_size|positions|position_embeddings)$")


@dataclass(frozen=True, eq=False)
class PackedBatch:
    """What the packs hold: tokens and their positions in their rows (G, N), and which each may see (G, N, N).

    ``source_index`` (B, T) says which token of all packs stands at which place of a row; behind its end, any.
    """

    tokens: Tensor
    position_ids: Tensor
    attends: Tensor
    source_index: Tensor

    @classmethod
    def of(cls, input_ids_BT: Tensor, hidden_size: int, max_tokens: int) -> PackedBatch | None:
        """What takes the fewest operations; None if that is each row by itself."""
        rows_BT: NDArray[np.int64] = input_ids_BT.cpu().numpy()
        count = len(rows_BT)
        # In the order of their tokens, no row has more in common with another than with a neighbour.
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
        packing = cls._as_trees(rows_BT, shared_B, rows, pack_tokens(rows))
        index_BT = torch.empty_like(packing.source_index)
        index_BT[torch.from_numpy(order_B)] = packing.source_index
        parts = (packing.tokens, packing.position_ids, packing.attends, index_BT)
        return cls(*(part.to(input_ids_BT.device) for part in parts))

    @classmethod
    def _as_trees(
        cls, rows_BT: NDArray[np.int64], shared_B: NDArray[np.int64], rows: int, pack_tokens: int
    ) -> PackedBatch:
        """``rows`` rows to a pack; each has ``shared_B`` tokens in common with the row before it."""
        count, longest = rows_BT.shape
        packs = -(-count // rows)
        index_BT = np.zeros_like(rows_BT)
        # What fills a pack up sees itself: a token that sees nothing has no state.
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
        return cls(
            tokens=torch.from_numpy(tokens_GN),
            position_ids=torch.from_numpy(positions_GN),
            attends=torch.from_numpy(attends_GNN),
            source_index=torch.from_numpy(index_BT),
        )

    def inputs(self, dtype: torch.dtype) -> dict[str, Tensor]:
        """What a model of transformers is called with."""
        mask_GNN = torch.zeros(self.attends.shape, dtype=dtype, device=self.attends.device)
        # Not the lowest finite number: a hostile adapter's attention scores could outweigh that, and let one
        # record change the losses of the others in its pack.
        mask_GNN.masked_fill_(~self.attends, -torch.inf)
        return {
            "input_ids": self.tokens,
            "position_ids": self.position_ids,
            "attention_mask": mask_GNN.unsqueeze(1),
        }

    def unpack(self, hidden_GNH: Tensor) -> Tensor:
        """The states of the rows as if each had been read alone, ``(B, T, H)``."""
        return hidden_GNH.flatten(0, 1)[self.source_index]


def max_pack_length(config: PretrainedConfig) -> int:
    """How long a pack may be: within every window in which some blocks look, and every table of positions.

    Families name them ``sliding_window``, ``window_size``, ``attention_chunk_size``, ``n_positions``.
    """
    limits = [value for name, value in vars(config).items() if value and _CONTEXT_LIMIT_KEY.search(name)]
    return min(_MAX_TOKENS, *limits) if limits else 0


def supports_packing(forward: Callable[..., Tensor], device: torch.device, dtype: torch.dtype) -> bool:
    """Whether ``forward``, a model that gives hidden states, gives about the same for rows that are packed."""
    rows = [[1, 2, 3, 4, 5], [1, 2, 3, 6, 7], [1, 2, 9, 3, 1], [1, 2, 9, 8, 4]]
    input_ids_BT = torch.tensor(rows, device=device)
    packing = PackedBatch.of(input_ids_BT, hidden_size=1024, max_tokens=7)
    assert packing is not None
    try:
        with torch.no_grad():
            alone_BTH = forward(input_ids=input_ids_BT)
            packed_BTH = packing.unpack(forward(**packing.inputs(dtype)))
    except (RuntimeError, TypeError, ValueError, AttributeError, IndexError):
        # Learnt tokens in front of the rows, or a family that makes its masks itself.
        return False
    relative_error = (packed_BTH - alone_BTH).float().norm() / alone_BTH.float().norm()
    return bool(relative_error < _RELATIVE_TOLERANCE.get(dtype, 0.0))
