"""Reuse of the frozen lower blocks' output when several adapters are evaluated on one batch.

Blocks below the lowest adapted one give the same hidden states for every adapter. `forward_lower` computes
these once. `forward_upper` reruns the model with the lower blocks replaced by the identity and the cached
states injected. The model still builds its own masks and position embeddings, so this needs no
architecture-specific code; `is_exact_for` verifies it.

Shapes: B batch size, T sequence length, H hidden size.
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
    """A forward pass that is split before the first adapted block.

    Args:
        model: The model.
        blocks: Its transformer blocks.
        first_block: Index of the lowest adapted block; at least 1.
    """

    def __init__(self, model: LanguageModel, blocks: nn.ModuleList, first_block: int) -> None:
        self._model = model
        self._lower, self._first = list(blocks[:first_block]), blocks[first_block]
        self._returns_tuples = False

    def forward_lower(self, input_ids_BT: Tensor) -> Tensor:
        """Run the transformer blocks below the first adapted one, and return their output, `(B, T, H)`.

        The output is the same for every adapter, so it can be passed to `forward_upper` for each of them.
        """
        with ExitStack() as hooks:
            hooks.callback(self._lower[-1].register_forward_hook(self._record_output_type).remove)
            hooks.callback(self._first.register_forward_pre_hook(_stop, with_kwargs=True).remove)
            try:
                self._model.hidden_states(input_ids_BT)
            except _BlockReached as reached:
                return reached.hidden
        raise RuntimeError("the forward pass did not call the first adapted block")

    def forward_upper(self, input_ids_BT: Tensor, cached_BTH: Tensor) -> Tensor:
        """Run the remaining blocks with the current adapter, and return the last hidden states, `(B, T, H)`.

        `cached_BTH` is the output of `forward_lower` for the same input ids. The lower blocks are patched to
        do nothing for the duration of the call.
        """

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
        """Return whether `forward_lower` then `forward_upper` gives exactly a full forward pass's output.

        Returns False if the architecture cannot be split this way.
        """
        try:
            split = self.forward_upper(input_ids_BT, self.forward_lower(input_ids_BT))
        except (RuntimeError, TypeError, ValueError, AttributeError, IndexError):
            # This architecture calls its blocks differently; the caller uses full passes instead.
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


class _BlockReached(Exception):  # noqa: N818 (control flow, not an error)
    """Control flow, not an error: leaves the forward pass before the first adapted block runs."""

    def __init__(self, hidden: Tensor) -> None:
        super().__init__()
        self.hidden = hidden


def _stop(_block: nn.Module, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
    raise _BlockReached(_hidden_states_argument(args, kwargs))


def _hidden_states_argument(args: tuple[Any, ...], kwargs: dict[str, Any]) -> Tensor:
    hidden: Tensor = args[0] if args else kwargs["hidden_states"]
    return hidden
