"""The blocks below the adapter, computed once for all the adapters that are compared.

Everything below the lowest adapted block is frozen, so for one batch it gives the same hidden states
whatever the adapter. ``forward_lower`` runs the model up to that block and keeps them; ``forward_upper`` runs the model
again, with the lower blocks returning what they are given and the kept states in front of the first adapted
block. All that a model makes for its blocks (masks, positions, what alternates from block to block) it makes
itself, so this holds for any family; ``is_exact_for`` tries it.

Shapes: B records, T tokens, H hidden size.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any

import torch

if TYPE_CHECKING:
    from torch import Tensor, nn

    from tier_local.training.language_model import LanguageModel


class SharedBlocks:
    """Splits a model's forward pass before the block ``first_block`` of ``blocks``."""

    def __init__(self, model: LanguageModel, blocks: nn.ModuleList, first_block: int) -> None:
        self._model = model
        self._lower, self._first = list(blocks[:first_block]), blocks[first_block]
        self._returns_tuples = False

    def forward_lower(self, input_ids_BT: Tensor) -> Tensor:
        """The hidden states before the first adapted block, ``(B, T, H)``."""
        with ExitStack() as hooks:
            hooks.callback(self._lower[-1].register_forward_hook(self._record_output_type).remove)
            hooks.callback(self._first.register_forward_pre_hook(_stop, with_kwargs=True).remove)
            try:
                self._model.hidden_states(input_ids_BT)
            except _BlockReached as reached:
                return reached.hidden
        raise RuntimeError("the forward pass ended without a call of the first adapted block")

    def forward_upper(self, input_ids_BT: Tensor, cached_BTH: Tensor) -> Tensor:
        """The last hidden states, ``(B, T, H)``, with the adapter that is loaded now."""

        def inject(_block: nn.Module, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, Any]:
            if args:
                return (cached_BTH, *args[1:]), kwargs
            return args, kwargs | {"hidden_states": cached_BTH}

        with ExitStack() as changes:
            for block in self._lower:
                changes.enter_context(_patch_forward(block, self._pass_through))
            changes.callback(self._first.register_forward_pre_hook(inject, with_kwargs=True).remove)
            return self._model.hidden_states(input_ids_BT)

    def is_exact_for(self, input_ids_BT: Tensor) -> bool:
        """Whether the two halves give the very bits of the whole, for these tokens."""
        try:
            split = self.forward_upper(input_ids_BT, self.forward_lower(input_ids_BT))
        except (RuntimeError, TypeError, ValueError, AttributeError, IndexError):
            # A family whose blocks are called in a way of their own; it is right without the split.
            return False
        return torch.equal(split, self._model.hidden_states(input_ids_BT))

    def _record_output_type(self, _block: nn.Module, _args: tuple[Any, ...], output: object) -> None:
        self._returns_tuples = isinstance(output, tuple)

    def _pass_through(self, *args: Any, **kwargs: Any) -> object:
        hidden = _hidden_states_argument(args, kwargs)
        return (hidden, None) if self._returns_tuples else hidden


@contextmanager
def _patch_forward(block: nn.Module, forward: Callable[..., object]) -> Iterator[None]:
    block.forward = forward
    try:
        yield
    finally:
        del block.forward


class _BlockReached(Exception):
    """No error: carries the hidden states out of the forward pass, so that no block above runs."""

    def __init__(self, hidden: Tensor) -> None:
        super().__init__()
        self.hidden = hidden


def _stop(_block: nn.Module, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
    raise _BlockReached(_hidden_states_argument(args, kwargs))


def _hidden_states_argument(args: tuple[Any, ...], kwargs: dict[str, Any]) -> Tensor:
    hidden: Tensor = args[0] if args else kwargs["hidden_states"]
    return hidden
