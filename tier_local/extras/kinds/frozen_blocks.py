"""A cache for the output of an encoder's blocks below the lowest LoRA matrix, which no adapter changes.

Shapes: B examples, T tokens, H hidden size.
"""

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from itertools import takewhile
from typing import Any

from peft import PeftModel
from torch import Tensor, nn
from torch.nn.utils.rnn import pad_sequence

from tier_local.learning.models.blocks import get_blocks
from tier_local.learning.models.decoder import patch_forward

_MODEL_TYPES = ("bert", "distilbert", "roberta")
"""Architectures whose blocks pass nothing but the hidden states to each other."""
_MAX_BYTES = 1 << 30


class FrozenBlockCache:
    """Runs each text through the frozen blocks of one base model once. Does nothing on a GPU."""

    def __init__(self) -> None:
        self._outputs: dict[tuple[int, bytes], Tensor] = {}
        self._size_bytes = 0

    def skip_blocks(self, model: Any, rows: Sequence[Tensor]) -> AbstractContextManager[None]:
        """Make the frozen blocks return their cached output for a batch, given its unpadded token ids."""
        if not (isinstance(model, PeftModel) and model.config.model_type in _MODEL_TYPES and rows[0].is_cpu):
            return nullcontext()
        blocks = list(get_blocks(model))
        if not (frozen := list(takewhile(_is_frozen, blocks))):
            return nullcontext()
        outputs = [self._run(model, blocks[len(frozen) :], row) for row in rows]
        hidden_BTH = pad_sequence(outputs, batch_first=True)
        return patch_forward(frozen, lambda *_, **__: hidden_BTH)

    def _run(self, model: Any, adapted: Sequence[nn.Module], input_ids_T: Tensor) -> Tensor:
        if (key := (len(adapted), input_ids_T.numpy().tobytes())) in self._outputs:
            return self._outputs[key]
        with patch_forward(adapted, lambda hidden_1TH, *_, **__: hidden_1TH):
            # One text at a time, so that rounding does not depend on which others were cached.
            hidden_TH: Tensor = model.get_base_model().base_model(input_ids_T[None]).last_hidden_state[0]
        if self._size_bytes < _MAX_BYTES:
            self._outputs[key] = hidden_TH
            self._size_bytes += hidden_TH.nbytes
        return hidden_TH


def _is_frozen(block: nn.Module) -> bool:
    return not any("lora_" in name for name, _ in block.named_parameters())
