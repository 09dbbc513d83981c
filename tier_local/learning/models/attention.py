"""Causal attention within each of the sequences that a pack holds, registered with Transformers.

Shapes: G packs, A attention heads, N tokens per pack, D head size, S sequences.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import accumulate
from typing import Any, Literal

import numpy as np
import torch
from torch import Tensor, nn
from transformers import AttentionInterface, PretrainedConfig
from transformers.integrations.sdpa_attention import repeat_kv, sdpa_attention_forward
from transformers.models.gemma2.modeling_gemma2 import eager_attention_forward

from tier_local.common.devices import has_bfloat16, upload
from tier_local.learning.models.packing import PackedBatch

AttentionKernel = Literal["flash", "memory-efficient", "per-sequence"]
"""PyTorch's two variable-length kernels for GPUs, or one call of ordinary attention for each sequence."""

_NAME = "collegium_sequences"
_MAX_HEAD_SIZE, _HEAD_ALIGNMENT = 256, 8
_CAUSAL_FROM_TOP_LEFT = 1


def select_kernel(config: PretrainedConfig, device: torch.device, dtype: torch.dtype) -> AttentionKernel:
    """Return the fastest kernel that supports a model. PyTorch's cannot cap scores, as Gemma 2 does."""
    head_size = getattr(config, "head_dim", None) or config.hidden_size // config.num_attention_heads
    is_supported = head_size <= _MAX_HEAD_SIZE and not head_size % _HEAD_ALIGNMENT
    if device.type != "cuda" or not is_supported or getattr(config, "attn_logit_softcapping", None):
        return "per-sequence"
    # FlashAttention needs the same generation of GPUs as bfloat16.
    return "flash" if dtype != torch.float32 and has_bfloat16(device) else "memory-efficient"


@dataclass(frozen=True, eq=False)
class Sequences:
    """The division of a batch's packs, as `attend` takes it.

    Attributes:
        kernel: The kernel for this batch.
        lengths: The length of each sequence.
        offsets: For a variable-length kernel, the start of each sequence and the last one's end, `(S + 1,)`.
        max_length: No sequence is longer. Compiled code is specific to this value, but not to `lengths`.
    """

    kernel: AttentionKernel
    lengths: tuple[int, ...]
    offsets: Tensor | None
    max_length: int

    @classmethod
    def build(cls, batch: PackedBatch, kernel: AttentionKernel, max_length: int) -> "Sequences":
        """Describe a batch that is on its device. `max_length` is the usual limit of a sequence."""
        max_length = max(max_length, *batch.lengths)
        if kernel == "per-sequence" or batch.attends is not None or len(batch.tokens) > 1:
            return cls("per-sequence", batch.lengths, None, max_length)
        # Empty sequences keep the shapes of compiled code fixed, and only the flash kernel is compiled.
        lengths = batch.lengths if kernel == "flash" else filter(None, batch.lengths)
        offsets = np.fromiter(accumulate(lengths, initial=0), np.int32)
        return cls(kernel, batch.lengths, upload(offsets, batch.tokens.device), max_length)


@contextmanager
def use_sequences(config: PretrainedConfig) -> Iterator[None]:
    """Make a model's blocks call `attend`. They then need the keyword argument `sequences`."""
    stock, config._attn_implementation = config._attn_implementation, _NAME
    try:
        yield
    finally:
        config._attn_implementation = stock


def attend(
    module: nn.Module,
    query_GAND: Tensor,
    key_GAND: Tensor,
    value_GAND: Tensor,
    attention_mask: Tensor | None,
    *,
    sequences: Sequences,
    scaling: float,
    sliding_window: int | None = None,
    softcap: float | None = None,
    **_: Any,
) -> tuple[Tensor, None]:
    """Compute attention with the signature of Transformers' `AttentionInterface`; return `(G, N, A, D)`."""
    # The memory-efficient kernel's backward pass is not given the window.
    is_windowed = sliding_window is not None and sliding_window < sequences.max_length
    if sequences.kernel == "per-sequence" or (sequences.kernel == "memory-efficient" and is_windowed):
        parts = (
            each.split_with_sizes(sequences.lengths, dim=2) for each in (query_GAND, key_GAND, value_GAND)
        )
        outputs = [
            _attend_within(module, query, key, value, attention_mask, scaling, sliding_window, softcap)
            for query, key, value in zip(*parts, strict=True)
            if query.numel()
        ]
        return (outputs[0] if len(outputs) == 1 else torch.cat(outputs, dim=1)), None

    # The kernels are called directly: `torch.nn.attention.varlen` offers only the first, and wraps it in an
    # operator written in Python, which costs host time in every block.
    # The backward pass of the memory-efficient one refuses a limit beyond the pack's length.
    longest = sequences.max_length if sequences.kernel == "flash" else max(sequences.lengths)
    layout = sequences.offsets, sequences.offsets, longest, longest
    if sequences.kernel == "flash":
        inputs_NAD = (
            each[0].transpose(0, 1).to(value_GAND.dtype) for each in (query_GAND, key_GAND, value_GAND)
        )
        window = {"window_size_left": sliding_window - 1, "window_size_right": 0} if sliding_window else {}
        output_NAD, *_rest = torch.ops.aten._flash_attention_forward(
            *inputs_NAD, *layout, 0.0, True, False, scale=scaling, **window
        )
        return output_NAD[None], None
    groups = query_GAND.shape[1] // key_GAND.shape[1]
    repeated = query_GAND, repeat_kv(key_GAND, groups), repeat_kv(value_GAND, groups)
    inputs_GNAD = (each.transpose(1, 2).to(value_GAND.dtype) for each in repeated)
    output_GNAD, *_rest = torch.ops.aten._efficient_attention_forward(
        *inputs_GNAD,
        None,
        *layout,
        0.0,
        _CAUSAL_FROM_TOP_LEFT,
        torch.is_grad_enabled(),
        scale=scaling,
    )
    return output_GNAD, None


def _attend_within(
    module: nn.Module,
    query_GAND: Tensor,
    key_GAND: Tensor,
    value_GAND: Tensor,
    mask: Tensor | None,
    scaling: float,
    window: int | None,
    softcap: float | None,
) -> Tensor:
    """Compute attention for one sequence of each pack, with Transformers' own functions."""
    length = query_GAND.shape[2]
    if mask is None and (softcap or (window and length > window)):
        blocked_NN = query_GAND.new_full((length, length), -torch.inf)
        mask = (blocked_NN.triu(1) + blocked_NN.tril(-(window or length)))[None, None]
    compute = eager_attention_forward if softcap else sdpa_attention_forward
    output_GNAD: Tensor = compute(
        module, query_GAND, key_GAND, value_GAND, mask, scaling=scaling, softcap=softcap
    )[0]
    return output_GNAD


AttentionInterface.register(_NAME, attend)
