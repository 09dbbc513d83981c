"""A causal language model's forward pass, split before the LM head, for any architecture.

`decode` runs the decoder and `logits` runs the head. In between, callers select the few positions they need:
with 50,000 to 260,000 vocabulary entries, logits for a whole batch would take more memory than the model.

Transformers offers no such split, so this module calls the whole model, leaves it by an exception, and stubs
the parts that must not run. `direct_decoder` needs neither, for the architectures that it knows.

Shapes: B batch size, T sequence length, G packs, N tokens per pack or selected positions, H hidden size,
V vocabulary size, S labels.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import torch
from torch.nn.functional import cross_entropy

from tier_local.common.devices import upload
from tier_local.common.errors import InvalidInputError
from tier_local.learning.models import packing
from tier_local.learning.models.blocks import get_blocks
from tier_local.learning.models.packing import PackedBatch

if TYPE_CHECKING:
    from torch import Tensor, nn
    from transformers import PreTrainedModel

ARCHITECTURE_ERRORS = (RuntimeError, ValueError, TypeError, AttributeError, LookupError)
"""What a model may raise when it is called in a way that its architecture does not support."""
ImageEmbedder = Callable[[torch.Tensor, Sequence[str]], Mapping[str, Any]]


@dataclass(frozen=True)
class PassOptions:
    """The choices for one pass. They change its result only by rounding.

    Attributes:
        checkpoints: Recompute the blocks in the backward pass, instead of storing their activations.
        compiles: Use compiled code, if the model has any.
    """

    checkpoints: bool = False
    compiles: bool = False


EAGER = PassOptions()


class LowerStates(NamedTuple):
    """The output of a model's lowest blocks, `(G, N, H)`, with which a pass can skip them."""

    blocks: int
    hidden_GNH: Tensor


def get_decoder(model: PreTrainedModel) -> nn.Module:
    """Return the part of a language model below its LM head. Raises `InvalidInputError` if it has none."""
    decoder: nn.Module = model.get_decoder()
    if model.get_output_embeddings() in decoder.children():
        # Llama 4's `get_decoder` looks up the wrong attribute, and returns the module that has the head.
        decoder = getattr(decoder, "model", model)
    if decoder is model:
        raise InvalidInputError(
            f"cannot separate the decoder of this {type(model).__name__} from its LM head"
        )
    return decoder


class LanguageModel:
    """A causal language model whose decoder and LM head run separately.

    On a GPU, a model in 16 bits runs under autocast, so that a float32 adapter is computed in 16 bits too.

    Args:
        model: The Transformers model.
        module: The module to call with input ids, such as a PEFT wrapper. Defaults to `model`.
        embed_images: Returns the model's further inputs for token ids and their images.
    """

    def __init__(
        self,
        model: PreTrainedModel,
        module: nn.Module | None = None,
        embed_images: ImageEmbedder | None = None,
    ) -> None:
        self._model, self.embed_images = model, embed_images
        self._module = model if module is None else module
        self._decoder = get_decoder(model)
        self._output_type: type[Any] | None = None
        self._max_packed_tokens, self._is_packing, self._returns_tuples = 0, True, False
        self._hidden_size: int = model.config.get_text_config().hidden_size
        self.vocab_size = len(model.get_input_embeddings().weight)
        self.device: torch.device = model.device
        self.dtype: torch.dtype = model.dtype
        self._uses_autocast = self.device.type == "cuda" and self.dtype != torch.float32
        # PEFT's `disable_input_dtype_casting` fails on layers without this switch, such as trainable tokens.
        layers = [each.__dict__ for each in self._module.modules()] if self._uses_autocast else []
        self._casting_layers = [each for each in layers if each.get("cast_input_dtype_enabled")]

    @property
    def hidden_state_bytes(self) -> int:
        """Size of one token's hidden state."""
        return self._hidden_size * self.dtype.itemsize

    def describe(self) -> str:
        """Return how the passes are computed, for a site's log."""
        return f"Transformers' forward pass with {self._model.config._attn_implementation} attention"

    def enable_packing(self) -> None:
        """Make later forward passes compute a prefix that rows of a batch share only once, to save time.

        Does nothing if a trial shows that the model does not support the attention mask that this needs.
        """
        # FlashAttention reads any mask as padding. A trial could index out of bounds, a fatal CUDA error.
        if self._model.config._attn_implementation == "flash_attention_2":
            return
        # Different images have the same token ids, and their tokens need masks and positions of their own.
        if self.embed_images:
            return
        if packing.supports_packing(self._run_decoder, self.device, self.dtype):
            self._max_packed_tokens = packing.max_pack_length(self._model.config.get_text_config())

    @contextmanager
    def set_packing(self, is_enabled: bool) -> Iterator[None]:
        """Suspend or resume packing for the duration of the context. It still needs `enable_packing`."""
        previous, self._is_packing = self._is_packing, is_enabled
        try:
            yield
        finally:
            self._is_packing = previous

    @contextmanager
    def without_input_casts(self) -> Iterator[None]:
        """Keep PEFT from casting a layer's input to float32, only for autocast to cast it back.

        With checkpointing, the backward pass repeats the forward pass, so the context must cover both.
        """
        for layer in self._casting_layers:
            layer["cast_input_dtype_enabled"] = False
        try:
            yield
        finally:
            for layer in self._casting_layers:
                layer["cast_input_dtype_enabled"] = True

    def pack(self, input_ids_BT: Tensor) -> PackedBatch:
        """Return the form in which the decoder sees a batch.

        Args:
            input_ids_BT: Right-padded token ids, int64; negative values are padding. Keep them on the
                CPU, where they are checked and packed, so that the host need not wait for a GPU.
        """
        limit = self._max_packed_tokens if self._is_packing else 0
        trees = PackedBatch.build(input_ids_BT, self._hidden_size, limit) if limit else None
        return trees or PackedBatch.from_rows(input_ids_BT)

    def hidden_states(self, input_ids_BT: Tensor, images: Sequence[str] = ()) -> Tensor:
        """Pack and decode a batch, and return its last hidden states, `(B, T, H)`; arbitrary at padding."""
        batch = self.pack(input_ids_BT)
        return batch.unpack(self.decode(batch, images))

    def decode(
        self,
        batch: PackedBatch,
        images: Sequence[str] = (),
        lower: LowerStates | None = None,
        options: PassOptions = EAGER,
    ) -> Tensor:
        """Run the decoder, and return its last hidden states, `(G, N, H)`.

        Args:
            batch: The result of `pack`.
            images: The images for which the rows have tokens, in order.
            lower: The result of `decode_lower` for the same tokens. Default: run all blocks.
            options: How to compute the pass.
        """
        self._require_known_tokens(batch)
        self._set_checkpointing(options.checkpoints)
        inputs: dict[str, Any] = batch.to(self.device).inputs(self.dtype)
        if self.embed_images and images:
            inputs |= self.embed_images(batch.tokens, images)
        if lower is None:
            return self._run_decoder(**inputs)
        output = (lower.hidden_GNH, None) if self._returns_tuples else lower.hidden_GNH
        with patch_forward(list(get_blocks(self._model))[: lower.blocks], lambda *_args, **_options: output):
            return self._run_decoder(**inputs)

    def decode_lower(self, batch: PackedBatch, images: Sequence[str], blocks: int) -> LowerStates:
        """Run only the lowest blocks."""
        output = run_until(get_blocks(self._model)[blocks - 1], lambda: self.decode(batch, images))
        self._returns_tuples = isinstance(output, tuple)
        return LowerStates(blocks, output[0] if self._returns_tuples else output)

    def logits(self, hidden_NH: Tensor, token_ids_S: Tensor | None = None) -> Tensor:
        """Run the LM head on `(N, H)` hidden states, with the model's own logit scaling and soft-capping.

        Args:
            hidden_NH: The decoder's output at the selected positions.
            token_ids_S: The only tokens whose logits are needed. Default: all.

        Returns:
            The logits, `(N, V)` or `(N, S)`.
        """
        assert self._output_type is not None, "call decode first"
        output = self._output_type(last_hidden_state=hidden_NH.unsqueeze(0))
        with self._autocast(), ExitStack() as patches:
            patches.enter_context(patch_forward([self._decoder], lambda *_args, **_options: output))
            if token_ids_S is not None:
                # Some models reshape the head's output by the size of the vocabulary.
                needed_S = upload(torch.unique(token_ids_S), hidden_NH.device)
                head = self._model.get_output_embeddings()
                if is_plain_linear(head):
                    patches.enter_context(patch_forward([head], partial(_project_sparsely, head, needed_S)))
            # The model requires input ids, but the stubbed decoder ignores them.
            token = torch.zeros((1, 1), dtype=torch.long, device=hidden_NH.device)
            logits_NV: Tensor = self._model(input_ids=token, use_cache=False).logits[0]
        return logits_NV if token_ids_S is None else logits_NV[:, upload(token_ids_S, hidden_NH.device)]

    def token_losses(self, hidden_NH: Tensor, targets_N: Tensor, options: PassOptions = EAGER) -> Tensor:
        """Return the cross-entropy of each target token over the whole vocabulary, float32 `(N,)`."""
        return cross_entropy(self.logits(hidden_NH).float(), targets_N, reduction="none")

    def _require_known_tokens(self, batch: PackedBatch) -> None:
        # On a GPU the lookup would be a fatal CUDA error, which no caller could confine to this record.
        if int(batch.tokens.max()) >= self.vocab_size:
            raise InvalidInputError(
                "the tokenizer produced a token for which the base model has no embedding"
            )

    def _set_checkpointing(self, is_enabled: bool) -> None:
        if is_enabled and not self._model.is_activation_checkpointing:
            self._model.activation_checkpointing_enable({"use_reentrant": False})
            # Only reentrant checkpointing needs a gradient for the frozen blocks' input.
            self._model.disable_input_require_grads()
        # Transformers checkpoints only in training mode. Dropout is off, so the mode changes nothing else.
        if self._decoder.training != is_enabled:
            self._module.train(is_enabled)

    def _autocast(self) -> AbstractContextManager[object]:
        # Each weight is used once in a pass, so caching its cast would only take memory.
        return (
            torch.autocast("cuda", self.dtype, cache_enabled=False) if self._uses_autocast else nullcontext()
        )

    def _run_decoder(self, **inputs: Tensor) -> Tensor:
        with self._autocast():
            output = run_until(self._decoder, lambda: self._module(**inputs, use_cache=False))
        self._output_type = type(output)
        hidden_BTH: Tensor = output.last_hidden_state
        # Drop the virtual tokens that prompt tuning prepends.
        return hidden_BTH[:, -inputs["input_ids"].shape[1] :]


@contextmanager
def patch_forward(modules: Sequence[nn.Module], forward: Callable[..., object]) -> Iterator[None]:
    """Replace the `forward` method of some modules for the duration of the context."""
    # The instance attribute shadows the class's method until it is deleted.
    for module in modules:
        module.forward = forward
    try:
        yield
    finally:
        for module in modules:
            del module.forward


def is_plain_linear(head: nn.Module) -> bool:
    """Return False for an adapted head, and for a subclass such as a quantized layer."""
    return type(head) is torch.nn.Linear


def project_onto(head: Any, token_ids_S: Tensor, hidden: Tensor) -> Tensor:
    """Compute a plain linear head's output for some tokens."""
    bias_S = None if head.bias is None else head.bias[token_ids_S]
    return torch.nn.functional.linear(hidden, head.weight[token_ids_S], bias_S)


def _project_sparsely(head: nn.Linear, token_ids_S: Tensor, hidden: Tensor) -> Tensor:
    """Compute the LM head's output for some tokens, and leave the rest zero."""
    logits = project_onto(head, token_ids_S, hidden)
    return logits.new_zeros(*hidden.shape[:-1], head.out_features).index_copy(-1, token_ids_S, logits)


def run_until(module: nn.Module, forward: Callable[[], object]) -> Any:
    """Start a forward pass, leave it once `module` has run, and return that module's output."""
    try:
        with module.register_forward_hook(_stop):
            forward()
    except _ModuleFinished as end:
        finished, output = end.args
        if finished is not module:
            # An enclosing call is waiting for that one.
            raise
        return output
    raise RuntimeError(f"the forward pass did not call {type(module).__name__}")


class _ModuleFinished(Exception):  # noqa: N818 (control flow, not an error)
    """Leaves a forward pass with a module and its output."""


def _stop(module: nn.Module, _args: tuple[Any, ...], output: object) -> None:
    raise _ModuleFinished(module, output)
