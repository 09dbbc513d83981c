"""The forward pass of Llama, Qwen, Mistral and Gemma, as a plain loop over Transformers' own blocks.

The loop can take a batch without padding, start or stop at any block, and compile or checkpoint each. It
builds no mask, so the host never waits for a GPU.

Shapes: B batch size, T sequence length, G packs, N tokens per pack or selected positions, H hidden size,
V vocabulary size, S labels.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils.checkpoint import checkpoint
from transformers import PreTrainedModel

from tier_local.common.devices import upload
from tier_local.learning.models import packing
from tier_local.learning.models.attention import Sequences, select_kernel, use_sequences
from tier_local.learning.models.blocks import get_blocks
from tier_local.learning.models.compilation import CompiledFunction, can_compile, mark_length
from tier_local.learning.models.decoder import (
    EAGER,
    LanguageModel,
    LowerStates,
    PassOptions,
    is_plain_linear,
    project_onto,
)
from tier_local.learning.models.packing import PackedBatch

_MODEL_TYPES = ("gemma", "gemma2", "gemma3_text", "llama", "mistral", "qwen2", "qwen3")
"""Dense decoders in which only attention mixes tokens."""
_STATIC_ROPE_TYPES = ("default", "linear", "llama3", "yarn")
"""The others choose their frequencies by the longest sequence of a pass."""


def can_run_directly(model: PreTrainedModel) -> bool:
    """Return whether `DirectLanguageModel` knows a model's architecture."""
    config = model.config.get_text_config()
    if config.model_type not in _MODEL_TYPES or getattr(config, "use_bidirectional_attention", False):
        return False
    rope_type = model.get_decoder().rotary_emb.rope_type
    return all(
        each in _STATIC_ROPE_TYPES
        for each in (rope_type.values() if isinstance(rope_type, dict) else [rope_type])
    )


class DirectLanguageModel(LanguageModel):
    """A language model for which `can_run_directly` holds, without images or virtual tokens.

    Args:
        model: The Transformers model, with the adapter's layers in it.
        max_length: The greatest length that a sequence usually has.
    """

    def __init__(self, model: PreTrainedModel, max_length: int) -> None:
        super().__init__(model)
        self._config, self._max_length = model.config.get_text_config(), max_length
        self._parts: Any = self._decoder
        self._blocks = list(get_blocks(model))
        is_trained = (any(each.requires_grad for each in block.parameters()) for block in self._blocks)
        self._first_trained = next((index for index, each in enumerate(is_trained) if each), None)
        self._kernel = select_kernel(self._config, self.device, self.dtype)
        self._compiled_block = CompiledFunction(_run_block)
        self._compiled_losses = CompiledFunction(_compute_token_losses)
        self.shares_prefixes = self.device.type == "cpu"
        """Whether to look for prefix trees. On a GPU their dense mask usually costs more than they save."""

    @property
    def can_compile(self) -> bool:
        """Whether `PassOptions.compiles` may be set."""
        is_quantized = getattr(self._model, "is_quantized", False)
        return self._kernel == "flash" and not is_quantized and can_compile(self.device)

    @property
    def compiler_failure(self) -> str | None:
        """The error for which a function runs without compilation, if any."""
        return self._compiled_block.failure or self._compiled_losses.failure

    def describe(self) -> str:
        """Name the attention kernel."""
        return f"{self._kernel} kernel"

    def enable_packing(self) -> None:
        """Allow prefix trees, which need no trial here."""
        self._max_packed_tokens = packing.max_pack_length(self._config)

    def pack(self, input_ids_BT: Tensor) -> PackedBatch:
        """Return the rows as one sequence, or as prefix trees if those have fewer tokens."""
        if not self._is_packing:
            return PackedBatch.from_rows(input_ids_BT)
        joined = PackedBatch.concatenate(input_ids_BT)
        other = super().pack(input_ids_BT) if self.shares_prefixes else joined
        return other if other.tokens.numel() < joined.tokens.numel() else joined

    def decode(
        self,
        batch: PackedBatch,
        images: Sequence[str] = (),
        lower: LowerStates | None = None,
        options: PassOptions = EAGER,
    ) -> Tensor:
        """Run the blocks, and return the last hidden states, `(G, N, H)`."""
        with self._autocast():
            hidden_GNH: Tensor = self._parts.norm(self._run_blocks(batch, lower, len(self._blocks), options))
        return hidden_GNH

    def decode_lower(self, batch: PackedBatch, images: Sequence[str], blocks: int) -> LowerStates:
        """Run only the lowest blocks."""
        with self._autocast():
            return LowerStates(blocks, self._run_blocks(batch, None, blocks, EAGER))

    def logits(self, hidden_NH: Tensor, token_ids_S: Tensor | None = None) -> Tensor:
        """Return the logits of all tokens, `(N, V)`, or of some, `(N, S)`."""
        head = self._model.get_output_embeddings()
        with self._autocast():
            if token_ids_S is None:
                logits = head(hidden_NH)
            elif is_plain_linear(head):
                logits = project_onto(head, upload(token_ids_S, self.device), hidden_NH)
            else:
                logits = head(hidden_NH)[:, upload(token_ids_S, self.device)]
        return _cap_logits(logits, self._logit_cap)

    def token_losses(self, hidden_NH: Tensor, targets_N: Tensor, options: PassOptions = EAGER) -> Tensor:
        """Return each target's cross-entropy. Compiled, it never stores the logits in float32."""
        # A single position would need a variant of its own.
        if not options.compiles or len(targets_N) == 1:
            return super().token_losses(hidden_NH, targets_N)
        # Copied, because code that is compiled for a view is specific to its place in the whole.
        inputs = (mark_length(each.clone(), 0) for each in (hidden_NH, targets_N))
        with self._autocast():
            return self._compiled_losses(self._model.get_output_embeddings(), self._logit_cap, *inputs)

    @property
    def _logit_cap(self) -> float | None:
        return getattr(self._config, "final_logit_softcapping", None)

    def _run_blocks(
        self, batch: PackedBatch, lower: LowerStates | None, stop: int, options: PassOptions
    ) -> Tensor:
        self._require_known_tokens(batch)
        batch = batch.to(self.device)
        start, hidden_GNH = lower or (0, self._parts.embed_tokens(batch.tokens))
        sequences = Sequences.build(batch, self._kernel, self._max_length)
        mask = batch.inputs(self.dtype).get("attention_mask")
        rotary = self._embed_positions(hidden_GNH, batch.position_ids)
        compiles = options.compiles and sequences.kernel == "flash" and batch.tokens.numel() > 1

        def run(index: int, hidden_GNH: Tensor) -> Tensor:
            if compiles and not batch.is_fixed:
                assert sequences.offsets is not None
                mark_length(sequences.offsets, 0)
                for each in (hidden_GNH, *rotary[index]):
                    mark_length(each, 1)
            with use_sequences(self._config):
                forward = self._compiled_block if compiles else _run_block
                return forward(self._blocks[index], hidden_GNH, rotary[index], mask, sequences)

        for index in range(start, stop):
            is_first = index == self._first_trained and torch.is_grad_enabled()
            if is_first and compiles and index < stop - 1:
                # Otherwise this block would be compiled apart from those above it.
                hidden_GNH.requires_grad_()
            if options.checkpoints and (is_first or hidden_GNH.requires_grad):
                hidden_GNH = checkpoint(
                    partial(run, index), hidden_GNH, use_reentrant=False, preserve_rng_state=False
                )
            else:
                hidden_GNH = run(index, hidden_GNH)
        return hidden_GNH

    def _embed_positions(self, hidden_GNH: Tensor, position_ids: Tensor) -> list[tuple[Tensor, Tensor]]:
        """Return each block's cosines and sines. Gemma 3 has other frequencies in its windowed blocks."""
        embed = partial(self._parts.rotary_emb, hidden_GNH, position_ids)
        if not isinstance(self._parts.rotary_emb.rope_type, dict):
            return [embed()] * len(self._blocks)
        by_type = {each: embed(each) for each in set(self._config.layer_types)}
        return [by_type[each] for each in self._config.layer_types]


def _run_block(
    block: nn.Module,
    hidden_GNH: Tensor,
    rotary: tuple[Tensor, Tensor],
    mask: Tensor | None,
    sequences: Sequences,
) -> Tensor:
    output_GNH: Tensor = block(
        hidden_GNH, position_embeddings=rotary, attention_mask=mask, sequences=sequences
    )
    return output_GNH


def _compute_token_losses(head: nn.Module, cap: float | None, hidden_NH: Tensor, targets_N: Tensor) -> Tensor:
    """Compute cross-entropy without the scatter in its gradient, which the compiler cannot always fuse."""
    logits_NV = _cap_logits(head(hidden_NH), cap).float()
    is_target_NV = torch.arange(logits_NV.shape[1], device=logits_NV.device) == targets_N[:, None]
    return logits_NV.logsumexp(dim=1) - logits_NV.where(is_target_NV, 0).sum(dim=1)


def _cap_logits(logits: Tensor, cap: float | None) -> Tensor:
    return logits if cap is None else torch.tanh(logits / cap) * cap
