"""Loading and saving of causal language models, and a forward pass that is split before the LM head.

`hidden_states` runs the decoder and `logits` runs the head. In between, callers select the few positions they
need: with 50,000 to 260,000 vocabulary entries, logits for a whole batch would take more memory than the
model.

Shapes: B batch size, T sequence length, H hidden size, N selected positions, V vocabulary size, S labels.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import torch
from safetensors import safe_open

from contracts.task.base_model import Precision
from contracts.task.compatibility import Feature, find_conflict
from tier_local.common.devices import AttnImplementation, has_bfloat16, require_attention, upload
from tier_local.common.errors import InvalidInputError, JobFailedError
from tier_local.learning.models import packing
from tier_local.learning.models.auto_class import is_quantized, load_config, resolve_auto_class
from tier_local.learning.models.float16 import require_no_overflow
from tier_local.learning.models.float32_copy import find_float32_copy
from tier_local.learning.models.mapped_weights import exempt_from_memory_limit
from tier_local.learning.models.model_files import CONFIG_FILE, copy_companion_files, list_model_files

if TYPE_CHECKING:
    from torch import Tensor, nn
    from transformers import PretrainedConfig, PreTrainedModel

ARCHITECTURE_ERRORS = (RuntimeError, ValueError, TypeError, AttributeError, LookupError)
"""What a model may raise when it is called in a way that its architecture does not support."""
ImageEmbedder = Callable[[torch.Tensor, Sequence[str]], Mapping[str, Any]]


def load_model(
    folder: Path,
    precision: Precision,
    device: torch.device,
    attn_implementation: AttnImplementation | None = None,
) -> PreTrainedModel:
    """Load a base model, frozen and with dropout disabled so that training is deterministic.

    On a CPU, weights that need no conversion are memory-mapped, so processes share them (see `float32_copy`).

    Args:
        folder: Local folder of the model.
        precision: Weight format; `nf4` quantizes to 4 bits and keeps activations in bfloat16, or in float16
            on a GPU that lacks it.
        device: Device for all weights.
        attn_implementation: How to compute attention. Default: `sdpa` if the model supports it, else `eager`.

    Raises:
        InvalidInputError: The attention implementation does not support the device, precision or model.
        JobFailedError: A weight is missing from the checkpoint or has the wrong shape.
    """
    require_attention(attn_implementation, device)
    uses_flash = attn_implementation == "flash_attention_2"
    if conflict := find_conflict(
        {Feature.FLASH_ATTENTION: uses_flash, Feature.FLOAT32: precision == "float32"}
    ):
        raise InvalidInputError(str(conflict))
    if precision == "float32" and device.type == "cpu":
        folder = find_float32_copy(folder) or folder
    options = build_precision_options(folder, precision, "bfloat16" if has_bfloat16(device) else "float16")
    config = load_config(folder)
    if precision == "nf4" and not has_bfloat16(device):
        require_no_overflow(config, precision, device)
    disable_dropout(config)
    if attn_implementation is not None:
        options["attn_implementation"] = attn_implementation
    try:
        model = _from_pretrained(folder, config=config, device_map={"": device}, **options)
    except ValueError as error:
        # Transformers has no exception class for this.
        if attn_implementation is None or "does not support" not in str(error):
            raise
        raise InvalidInputError(
            f"{config.model_type} models do not support {attn_implementation}; "
            "choose another attn_implementation"
        ) from error
    if precision == "nf4" and not has_bfloat16(device):
        _replace_bfloat16(model)
    return model


def _replace_bfloat16(model: Any) -> None:
    """Compute in float16 wherever a model that was published quantized asks for bfloat16."""
    for tensor in (*model.parameters(), *model.buffers()):
        # A quantized weight's own dtype only packs its bits. That of its state is the one it expands to.
        if (state := getattr(tensor, "quant_state", None)) is not None:
            state.dtype = torch.float16 if state.dtype == torch.bfloat16 else state.dtype
        elif tensor.dtype == torch.bfloat16:
            tensor.data = tensor.data.to(torch.float16)
    for layer in model.modules():
        if getattr(layer, "compute_dtype", None) == torch.bfloat16:
            layer.compute_dtype = torch.float16


def build_precision_options(
    folder: Path, precision: Precision, nf4_dtype: str = "bfloat16"
) -> dict[str, Any]:
    """Return the arguments of `from_pretrained` for a precision, as plain values that a model card can show.

    `nf4_dtype` is that of the activations and the unquantized weights in the precision `nf4`.

    Raises:
        InvalidInputError: The model was published in quantized form, and cannot have this precision.
    """
    config = load_config(folder)
    if not is_quantized(config) and precision != "nf4":
        return {"dtype": precision}
    if is_quantized(config):
        require_precision(folder, precision)
        # It brings its own settings. Transformers would convert only some of its weights to another dtype.
        return {"dtype": "auto"}
    quantization = {
        "quant_method": "bitsandbytes",
        "load_in_4bit": True,
        "bnb_4bit_quant_type": "nf4",
        "bnb_4bit_use_double_quant": True,
        "bnb_4bit_compute_dtype": nf4_dtype,
    }
    return {"dtype": nf4_dtype, "quantization_config": quantization}


def require_precision(folder: Path, precision: Precision) -> None:
    """Raise `InvalidInputError` if a model that was published quantized cannot have this precision."""
    config = load_config(folder)
    if is_quantized(config) and precision not in ("nf4", str(config.dtype).removeprefix("torch.")):
        raise InvalidInputError(
            f"base_model/precision: the base model was published in quantized form, and cannot be trained in "
            f"{precision}; set the precision to nf4, or use the model's unquantized version"
        )


def load_model_as_stored(folder: Path) -> PreTrainedModel:
    """Load a frozen model on the CPU in its checkpoint's dtype, so that it stays memory-mapped.

    Raises:
        JobFailedError: A weight is missing from the checkpoint or has the wrong shape.
    """
    return _from_pretrained(folder, dtype="auto", device_map={"": "cpu"})


def load_model_for_merging(folder: Path, precision: Precision) -> PreTrainedModel:
    """Load a frozen model on the CPU, with floating-point weights to which an adapter can be added.

    A model that is stored or trained in quantized form gets the dequantized values that training saw. Any
    other is loaded as stored.

    Raises:
        JobFailedError: A weight is missing from the checkpoint or has the wrong shape.
    """
    model = load_model_as_stored(folder)
    if not getattr(model, "is_quantized", False):
        if precision != "nf4":
            return model
        model = _from_pretrained(folder, device_map={"": "cpu"}, **build_precision_options(folder, precision))
    _dequantize(model)
    return model


def load_unused_tensors(folder: Path) -> dict[str, Tensor]:
    """Return the tensors of a checkpoint that its class does not load, such as a multi-token predictor's."""
    auto_class = resolve_auto_class(load_config(folder))
    model, loading_info = load_checkpoint(folder, auto_class, dtype="auto", device_map={"": "cpu"})
    # Transformers leaves those that the class expects to find out of its report.
    ignored, own = model._keys_to_ignore_on_load_unexpected or (), model.state_dict().keys()
    tensors = {}
    for file in (name for name in list_model_files(folder) if name.endswith(".safetensors")):
        with safe_open(folder / file, framework="pt") as weights:
            for name in set(weights.keys()) - own:
                if name in loading_info["unexpected_keys"] or any(re.search(each, name) for each in ignored):
                    tensors[name] = weights.get_tensor(name)
    return tensors


def merge_weights(adapted: Any) -> Any:
    """Merge a PEFT model. A tied head stays tied only if the adapter has changed it like the embeddings."""
    was_tied = getattr(adapted.config, "tie_word_embeddings", False)
    _unshare_parameters(adapted)
    merged = adapted.merge_and_unload()
    embeddings, head = merged.get_input_embeddings(), merged.get_output_embeddings()
    is_tied = was_tied and torch.equal(embeddings.weight, head.weight)
    merged.config.tie_word_embeddings = merged.config.get_text_config().tie_word_embeddings = is_tied
    if is_tied:
        head.weight = embeddings.weight
    return merged


def _unshare_parameters(model: torch.nn.Module) -> None:
    """Give each module its own weights. Merging into tied embeddings would otherwise change the head too."""
    seen = set()
    for module in model.modules():
        for name, parameter in list(module.named_parameters(recurse=False)):
            if parameter in seen:
                setattr(module, name, torch.nn.Parameter(parameter.clone(), requires_grad=False))
            seen.add(parameter)


def save_whole_model(model: Any, unused: Mapping[str, Tensor], model_folder: Path, folder: Path) -> None:
    """Save a model with the `unused` tensors and the other files of its base model in `model_folder`.

    Files that are already in `folder` are kept. The caller must write the generation config.
    """
    from transformers import GenerationConfig

    # The published one may be invalid, and would not be saved.
    model.generation_config = GenerationConfig()
    model.save_pretrained(folder, state_dict=model.state_dict() | unused)
    copy_companion_files(model_folder, folder)


@torch.inference_mode()
def compute_logits(model: Any, rows: Sequence[list[int]]) -> Tensor:
    """Return the logits of all rows' tokens, without those of virtual tokens, `(T, V)`."""
    return torch.cat([model(input_ids=torch.tensor([row])).logits[0, -len(row) :].float() for row in rows])


def _dequantize(model: Any) -> None:
    from transformers.pytorch_utils import Conv1D

    transposed = [
        name for name, layer in model.named_modules() if getattr(layer, "source_cls", None) is Conv1D
    ]
    model.dequantize()
    # Every dequantized layer is a `Linear`, but GPT-2's checkpoints hold the transposed weights.
    for name in transposed:
        linear = model.get_submodule(name)
        layer = Conv1D(linear.out_features, linear.in_features)
        layer.weight, layer.bias = torch.nn.Parameter(linear.weight.T.contiguous()), linear.bias
        model.set_submodule(name, layer)
    # Otherwise `save_pretrained` tries to reverse the parsing of the quantized checkpoint, and fails.
    model._weight_conversions = None
    model.requires_grad_(False)


def disable_dropout(config: PretrainedConfig) -> None:
    """Zero every dropout rate (`resid_pdrop`, `attention_dropout`, …), in nested configs too."""
    for name, value in list(vars(config).items()):
        if hasattr(value, "to_diff_dict"):
            disable_dropout(value)
        elif "drop" in name and isinstance(value, float):
            setattr(config, name, 0.0)


def load_checkpoint(folder: Path, auto_class: str, **options: Any) -> Any:
    """Call a Transformers auto class's `from_pretrained`, without the network, pickles or remote code.

    Returns:
        The model, and the loading info. The caller must check its `missing_keys` and `mismatched_keys`.
    """
    import transformers

    transformers.logging.disable_progress_bar()
    with exempt_from_memory_limit(folder):
        return getattr(transformers, auto_class).from_pretrained(
            folder,
            local_files_only=True,
            trust_remote_code=False,
            use_safetensors=True,
            output_loading_info=True,
            ignore_mismatched_sizes=True,
            **options,
        )


def _from_pretrained(folder: Path, **options: Any) -> PreTrainedModel:
    model, loading_info = load_checkpoint(folder, resolve_auto_class(load_config(folder)), **options)
    if loading_info["missing_keys"]:
        raise JobFailedError(
            f"the base model in {folder} lacks the tensor {min(loading_info['missing_keys'])}"
        )
    if loading_info["mismatched_keys"]:
        name = min(loading_info["mismatched_keys"])[0]
        raise JobFailedError(f"the shape of the base model's {name} does not match its {CONFIG_FILE}")
    model.requires_grad_(False)
    model.eval()
    for layer in model.modules():
        if hasattr(layer, "support_avx512bf16_for_cpu"):
            _configure_4bit_layer(layer)
    return model


def _configure_4bit_layer(layer: Any) -> None:
    # On CPUs with AVX-512 BF16, bitsandbytes repacks a layer on its first no-grad call into an
    # inference-only layout, which does not support every shape.
    layer.support_avx512bf16_for_cpu = False
    if layer.weight.device.type == "cpu":
        # Without bfloat16 instructions, the backward pass of an 8B model would take a minute per token.
        layer.compute_dtype = torch.float32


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
        self._max_packed_tokens, self._is_packing = 0, True
        self._hidden_size: int = model.config.get_text_config().hidden_size
        self._vocab_size = len(model.get_input_embeddings().weight)
        self._device: torch.device = model.device
        self._dtype: torch.dtype = model.dtype
        self.uses_autocast = self._device.type == "cuda" and self._dtype != torch.float32

    @property
    def hidden_state_bytes(self) -> int:
        """Size of one token's hidden state."""
        return self._hidden_size * int(self._model.dtype.itemsize)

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
        if packing.supports_packing(self._run_decoder, self._model.device, self._model.dtype):
            self._max_packed_tokens = packing.max_pack_length(self._model.config.get_text_config())

    @contextmanager
    def set_packing(self, is_enabled: bool) -> Iterator[None]:
        """Suspend or resume packing for the duration of the context. It still needs `enable_packing`."""
        previous, self._is_packing = self._is_packing, is_enabled
        try:
            yield
        finally:
            self._is_packing = previous

    def pack(self, input_ids_BT: Tensor) -> packing.PackedBatch | None:
        """Return the packed form in which the decoder sees a batch, or None if it sees the padded rows."""
        if not self._is_packing:
            return None
        return packing.PackedBatch.build(input_ids_BT, self._hidden_size, self._max_packed_tokens)

    def hidden_states(self, input_ids_BT: Tensor, images: Sequence[str] = ()) -> Tensor:
        """Run the decoder.

        Args:
            input_ids_BT: Right-padded token ids, int64; negative values are padding. Keep them on the
                CPU, where they are checked and packed, so that the host need not wait for a GPU.
            images: The images for which the rows have tokens, in order.

        Returns:
            The last hidden states, `(B, T, H)`. Values at padded positions are arbitrary.
        """
        if int(input_ids_BT.max()) >= self._vocab_size:
            # On a GPU the lookup would be a fatal CUDA error, which no caller could confine to this record.
            raise InvalidInputError(
                "the tokenizer produced a token for which the base model has no embedding"
            )
        packed = self.pack(input_ids_BT)
        if packed is None:
            inputs = self.embed_images(input_ids_BT, images) if self.embed_images and images else {}
            return self._run_decoder(input_ids=upload(input_ids_BT.clamp(min=0), self._device), **inputs)
        packed = packed.to(self._device)
        return packed.unpack(self._run_decoder(**packed.inputs(self._dtype)))

    def _autocast(self) -> AbstractContextManager[object]:
        # Each weight is used once in a pass, so caching its cast would only take memory.
        return (
            torch.autocast("cuda", self._dtype, cache_enabled=False) if self.uses_autocast else nullcontext()
        )

    def _run_decoder(self, **inputs: Tensor) -> Tensor:
        with self._autocast():
            output = run_until(self._decoder, lambda: self._module(**inputs, use_cache=False))
        self._output_type = type(output)
        hidden_BTH: Tensor = output.last_hidden_state
        # Drop the virtual tokens that prompt tuning prepends.
        return hidden_BTH[:, -inputs["input_ids"].shape[1] :]

    def logits(self, hidden_NH: Tensor, token_ids_S: Tensor | None = None) -> Tensor:
        """Run the LM head on `(N, H)` hidden states and return `(N, V)` logits.

        Includes the model's own logit scaling and soft-capping. Call `hidden_states` at least once before.

        Args:
            hidden_NH: The decoder's output at the selected positions.
            token_ids_S: The only tokens whose logits are needed; the others' are arbitrary. Default: all.
        """
        assert self._output_type is not None, "call hidden_states first"
        output = self._output_type(last_hidden_state=hidden_NH.unsqueeze(0))
        head = self._model.get_output_embeddings()
        with self._autocast(), ExitStack() as patches:
            patches.enter_context(patch_forward([self._decoder], lambda *_args, **_options: output))
            # A subclass, such as a quantized layer, may store its weights differently.
            if token_ids_S is not None and type(head) is torch.nn.Linear:
                needed_S = upload(torch.unique(token_ids_S), hidden_NH.device)
                patches.enter_context(patch_forward([head], partial(_project_onto, head, needed_S)))
            # The model requires input ids, but the stubbed decoder ignores them.
            token = torch.zeros((1, 1), dtype=torch.long, device=hidden_NH.device)
            logits_NV: Tensor = self._model(input_ids=token, use_cache=False).logits[0]
        return logits_NV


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


def _project_onto(head: nn.Linear, token_ids_S: Tensor, hidden: Tensor) -> Tensor:
    """Compute the LM head's output for some tokens, and leave the rest zero."""
    bias_S = None if head.bias is None else head.bias[token_ids_S]
    logits = torch.nn.functional.linear(hidden, head.weight[token_ids_S], bias_S)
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
