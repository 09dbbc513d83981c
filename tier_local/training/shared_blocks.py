"""The blocks below the adapter, computed once for all the adapters that are compared.

Everything below the lowest adapted block is frozen, so for one batch it gives the same hidden states
whatever the adapter. ``below`` runs the model up to that block and keeps them; ``above`` runs the model
again, with the lower blocks returning what they are given and the kept states in front of the first adapted
block. All that a model makes for its blocks (masks, positions, what alternates from block to block) it makes
itself, so this holds for any family; ``holds_for`` tries it.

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
        self._gives_tuples = False

    def below(self, tokens_BT: Tensor) -> Tensor:
        """The hidden states before the first adapted block, ``(B, T, H)``."""
        with ExitStack() as hooks:
            hooks.callback(self._lower[-1].register_forward_hook(self._see).remove)
            hooks.callback(self._first.register_forward_pre_hook(_stop, with_kwargs=True).remove)
            try:
                self._model.hidden_states(tokens_BT)
            except _BlockReached as reached:
                return reached.hidden
        raise RuntimeError("the forward pass ended without a call of the first adapted block")

    def above(self, tokens_BT: Tensor, kept_BTH: Tensor) -> Tensor:
        """The last hidden states, ``(B, T, H)``, with the adapter that is loaded now."""

        def put(_block: nn.Module, args: tuple[Any, ...], options: dict[str, Any]) -> tuple[Any, Any]:
            if args:
                return (kept_BTH, *args[1:]), options
            return args, options | {"hidden_states": kept_BTH}

        with ExitStack() as changes:
            for block in self._lower:
                changes.enter_context(_patch_forward(block, self._pass_through))
            changes.callback(self._first.register_forward_pre_hook(put, with_kwargs=True).remove)
            return self._model.hidden_states(tokens_BT)

    def holds_for(self, tokens_BT: Tensor) -> bool:
        """Whether the two halves give the very bits of the whole, for these tokens."""
        try:
            split = self.above(tokens_BT, self.below(tokens_BT))
        except (RuntimeError, TypeError, ValueError, AttributeError, IndexError):
            # A family whose blocks are called in a way of their own; it is right without the split.
            return False
        return torch.equal(split, self._model.hidden_states(tokens_BT))

    def _see(self, _block: nn.Module, _args: tuple[Any, ...], given: object) -> None:
        self._gives_tuples = isinstance(given, tuple)

    def _pass_through(self, *args: Any, **options: Any) -> object:
        hidden = _hidden_states_argument(args, options)
        return (hidden, None) if self._gives_tuples else hidden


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


def _stop(_block: nn.Module, args: tuple[Any, ...], options: dict[str, Any]) -> None:
    raise _BlockReached(_hidden_states_argument(args, options))


def _hidden_states_argument(args: tuple[Any, ...], options: dict[str, Any]) -> Tensor:
    hidden: Tensor = args[0] if args else options["hidden_states"]
    return hidden
