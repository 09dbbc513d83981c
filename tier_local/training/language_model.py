"""A base model at work: any causal language model of transformers, seen as two steps.

``hidden`` gives the decoder's last hidden states for some tokens; ``logits`` makes of them what the model
would have answered. Between the two, callers pick the few positions that they need: a vocabulary has 50,000
to 260,000 entries, and a row of it for every token of a batch would take more memory than the model.

Shapes: B records, T tokens, H hidden size, N picked positions, V vocabulary.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import torch

from contracts.task.base_model import Precision
from tier_local.errors import InvalidInputError, JobFailedError
from tier_local.training import packing
from tier_local.training.auto_class import resolve_auto_class
from tier_local.training.model_files import CONFIG_FILE

if TYPE_CHECKING:
    from torch import Tensor, nn
    from transformers import PretrainedConfig, PreTrainedModel

_DTYPE = {"float32": torch.float32, "bfloat16": torch.bfloat16, "nf4": torch.bfloat16}


def load_model(folder: Path, precision: Precision, device: torch.device) -> PreTrainedModel:
    """The model in ``folder``, frozen and without dropout, so that training has the same result each time.

    On a CPU its weights are the files' pages, shared by processes.

    Raises:
        InvalidInputError: the precision needs a library that is not installed.
        JobFailedError: a tensor of the model is in none of its files, or has another shape.
    """
    from transformers import AutoConfig

    options: dict[str, Any] = {"quantization_config": _nf4_config()} if precision == "nf4" else {}
    config = AutoConfig.from_pretrained(folder, local_files_only=True, trust_remote_code=False)
    _disable_dropout(config)
    return _from_pretrained(
        folder, config=config, dtype=_DTYPE[precision], device_map={"": device}, **options
    )


def load_model_as_stored(folder: Path) -> PreTrainedModel:
    """The model in ``folder`` in the files' own precision: whatever that is, it takes no memory but pages.

    Raises:
        JobFailedError: a tensor of the model is in none of its files, or has another shape.
    """
    return _from_pretrained(folder, dtype="auto", device_map={"": "cpu"})


def _disable_dropout(config: PretrainedConfig) -> None:
    """Families have a dozen names for it (``resid_pdrop``, ``attention_dropout``), in parts of parts."""
    for name, value in list(vars(config).items()):
        if hasattr(value, "to_diff_dict"):
            _disable_dropout(value)
        elif "drop" in name and isinstance(value, float):
            setattr(config, name, 0.0)


def _from_pretrained(folder: Path, **options: Any) -> PreTrainedModel:
    import transformers
    from transformers.utils.logging import disable_progress_bar

    # A command's standard error is for what went wrong.
    disable_progress_bar()
    config = transformers.AutoConfig.from_pretrained(folder, local_files_only=True, trust_remote_code=False)
    model: PreTrainedModel
    model, loading_info = getattr(transformers, resolve_auto_class(config)).from_pretrained(
        folder,
        local_files_only=True,
        trust_remote_code=False,
        use_safetensors=True,
        output_loading_info=True,
        # Told below, in a sentence.
        ignore_mismatched_sizes=True,
        **options,
    )
    if loading_info["missing_keys"]:
        raise JobFailedError(
            f"the base model in {folder} lacks the tensor {min(loading_info['missing_keys'])}"
        )
    if loading_info["mismatched_keys"]:
        name = min(loading_info["mismatched_keys"])[0]
        raise JobFailedError(f"the base model's {name} has not the shape that its {CONFIG_FILE} says")
    model.requires_grad_(False)
    model.eval()
    for layer in model.modules():
        # On processors with AVX-512 BF16, bitsandbytes repacks a layer at its first use without a gradient,
        # into a form that is for answering only, and that not every shape has.
        if hasattr(layer, "support_avx512bf16_for_cpu"):
            setattr(layer, "support_avx512bf16_for_cpu", False)  # noqa: B010 (no attribute of a Module)
    return model


class LanguageModel:
    """A model whose forward pass is split behind its decoder.

    ``module`` is what is called with tokens: the model itself, or PEFT's wrapping of it.
    """

    def __init__(self, model: PreTrainedModel, module: nn.Module | None = None) -> None:
        self._model = model
        self._module = model if module is None else module
        self._decoder = model.get_decoder()
        if self._decoder is model:
            # Llama 4 looks for it by another name than it has.
            self._decoder = getattr(model, "model", model)
        if self._decoder is model:
            raise InvalidInputError(f"a {model.config.model_type} has no decoder apart from its output layer")
        self._output_type: type[Any] | None = None
        self._max_packed_tokens = 0

    def enable_packing(self) -> None:
        """From now on read rows that begin alike as one, if this model can."""
        if packing.supports_packing(self._run_decoder, self._model.device, self._model.dtype):
            self._max_packed_tokens = packing.max_pack_length(self._model.config.get_text_config())

    def hidden_states(self, input_ids_BT: Tensor) -> Tensor:
        """The decoder's last hidden states, ``(B, T, H)``; behind a row's end (tokens below 0), any."""
        hidden_size = self._model.config.get_text_config().hidden_size
        packed = packing.PackedBatch.of(input_ids_BT, hidden_size, self._max_packed_tokens)
        if packed is None:
            return self._run_decoder(input_ids=input_ids_BT.clamp(min=0))
        return packed.unpack(self._run_decoder(**packed.inputs(self._model.dtype)))

    def _run_decoder(self, **inputs: Tensor) -> Tensor:
        hook = self._decoder.register_forward_hook(_stop)
        try:
            self._module(**inputs, use_cache=False)
        except _DecoderFinished as end:
            self._output_type = type(end.output)
            hidden_BTH: Tensor = end.output.last_hidden_state
            # Learnt embeddings in front of a record (prompt tuning) are no tokens of it.
            return hidden_BTH[:, -inputs["input_ids"].shape[1] :]
        finally:
            hook.remove()
        raise RuntimeError("the forward pass ended without a call of the decoder")

    def logits(self, hidden_NH: Tensor) -> Tensor:
        """What the model says at these positions, ``(N, V)``, scaled and capped as the model does it."""
        assert self._output_type is not None, "hidden comes first"
        with self._stub_decoder(self._output_type(last_hidden_state=hidden_NH.unsqueeze(0))):
            # The decoder does not look at the token; the model asks for one.
            token = torch.zeros((1, 1), dtype=torch.long, device=hidden_NH.device)
            logits_NV: Tensor = self._model(input_ids=token, use_cache=False).logits[0]
        return logits_NV

    @contextmanager
    def _stub_decoder(self, output: object) -> Iterator[None]:
        # An attribute of the instance goes before the method of its class, for as long as it is there.
        self._decoder.forward = lambda *_args, **_options: output
        try:
            yield
        finally:
            del self._decoder.forward


class _DecoderFinished(Exception):
    """No error: carries the decoder's answer out of the forward pass, so that no logits are made."""

    def __init__(self, output: Any) -> None:
        super().__init__()
        self.output = output


def _stop(_decoder: nn.Module, _args: tuple[Any, ...], output: object) -> None:
    raise _DecoderFinished(output)


def _nf4_config() -> object:
    try:
        import bitsandbytes  # noqa: F401
    except ImportError as error:
        raise InvalidInputError("the precision nf4 needs the package bitsandbytes at the site") from error
    from transformers import BitsAndBytesConfig

    return BitsAndBytesConfig(
        load_in_4bit=True,
        bnb_4bit_quant_type="nf4",
        bnb_4bit_use_double_quant=True,
        bnb_4bit_compute_dtype=torch.bfloat16,
    )
