"""Export of a trained adapter as a PEFT folder or as a merged Transformers model.

An export includes the chat template used in training and a generation config with the stop tokens. Without
them, the model would not stop generating in other tools.

Some vision-language models load with other classes than those named here; the model card shows which.
"""

from __future__ import annotations

import copy
import json
from pathlib import Path
from typing import TYPE_CHECKING, Any

from collegium.system.files import atomic_write
from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.adapter import FullFineTuning, PrefixTuning, PromptTuning, PTuning
from contracts.task.data import LanguageData, TextData, require_language_data, uses_reasoning
from contracts.task.peft_config import PEFT_CONFIG_FILE, PEFT_WEIGHTS_FILE, encode_virtual_tokens
from tier_local.data.records import Message
from tier_local.errors import InvalidInputError
from tier_local.kinds.base import ExportOptions
from tier_local.kinds.language.chat_templates import get_chat_template
from tier_local.kinds.language.encoding import Encoder
from tier_local.kinds.language.generation import get_stop_token_ids
from tier_local.kinds.model_card import CARD_FILE, ModelCard
from tier_local.models.auto_class import resolve_auto_class
from tier_local.models.language_model import load_model_as_stored, load_model_for_merging
from tier_local.models.model_files import copy_licences
from tier_local.models.tokenizer import load_tokenizer
from tier_local.training.adapters import attach

if TYPE_CHECKING:
    from transformers import GenerationConfig, PreTrainedTokenizerFast

_PROBE = "x"


def export_adapter(
    spec: TaskSpec,
    tensors: Tensors,
    model_folder: Path,
    options: ExportOptions,
    folder: Path,
) -> None:
    """Write a folder that `AutoPeftModelForCausalLM.from_pretrained(folder)` loads.

    Args:
        spec: The task that the adapter was trained for.
        tensors: The adapter's float32 tensors.
        model_folder: Local folder of the base model.
        options: Names the base model for other machines.
        folder: Existing output folder.

    Raises:
        InvalidInputError: The task uses full fine-tuning, which has no PEFT adapter.
    """
    if isinstance(spec.adapter, FullFineTuning):
        raise InvalidInputError("full fine-tuning has no separate adapter to export; use --merged")
    model = load_model_as_stored(model_folder)
    tokenizer, generation = _build_inference_config(spec, model_folder, model.generation_config)
    wrapped: Any = attach(model, spec.adapter).module
    config = wrapped.peft_config["default"].to_dict()
    config |= {"base_model_name_or_path": options.base, "revision": options.revision, "inference_mode": True}
    plain = {key: sorted(value) if isinstance(value, set) else value for key, value in config.items()}
    atomic_write(folder / PEFT_CONFIG_FILE, (json.dumps(plain, indent=2, sort_keys=True) + "\n").encode())
    is_encoder = isinstance(spec.adapter, PTuning)
    weights = encode_virtual_tokens(tensors) if is_encoder else spec.manifest.encode(tensors)
    atomic_write(folder / PEFT_WEIGHTS_FILE, weights)
    generation.save_pretrained(folder)
    copy_licences(model_folder.iterdir(), folder)
    card = ModelCard(
        spec, str(options.base), options.rounds, is_merged=False, loader=resolve_auto_class(model.config)
    )
    _write_tokenizer_and_card(tokenizer, card, folder)


def export_merged(
    spec: TaskSpec, tensors: Tensors, model_folder: Path, rounds: int | None, folder: Path
) -> None:
    """Merge the adapter into the base model, and save it for `AutoModelForCausalLM.from_pretrained`.

    The merged weights keep the dtype in which the base model was published. A quantized base model is
    dequantized and stays so, because rounding to 4 bits again would erase much of the adapter's change.

    Args:
        spec: The task that the adapter was trained for.
        tensors: The adapter's float32 tensors.
        model_folder: Local folder of the base model.
        rounds: Number of training rounds, for the model card; None to omit it.
        folder: Existing output folder.

    Raises:
        InvalidInputError: The task trains virtual tokens, which cannot be merged.
    """
    if isinstance(spec.adapter, PromptTuning | PTuning | PrefixTuning):
        raise InvalidInputError(
            f"{spec.adapter.method} cannot be merged into the model's weights; omit --merged"
        )
    model = load_model_for_merging(model_folder, spec.base_model.precision)
    tokenizer, generation = _build_inference_config(spec, model_folder, model.generation_config)
    attached = attach(model, spec.adapter)
    attached.load(tensors)
    merged: Any = attached.module
    if not isinstance(spec.adapter, FullFineTuning):
        merged = merged.merge_and_unload()
    merged.generation_config = generation
    merged.save_pretrained(folder)
    copy_licences(model_folder.iterdir(), folder)
    card = ModelCard(
        spec, str(spec.base_model.source), rounds, is_merged=True, loader=resolve_auto_class(model.config)
    )
    _write_tokenizer_and_card(tokenizer, card, folder)


def _build_inference_config(
    spec: TaskSpec, model_folder: Path, published: GenerationConfig
) -> tuple[PreTrainedTokenizerFast, GenerationConfig]:
    """Return a tokenizer and a generation config that reproduce the prompting used in training."""
    tokenizer, data = load_tokenizer(model_folder), require_language_data(spec.data)
    encoder = Encoder(tokenizer, data)
    tokenizer.chat_template = _build_chat_template(tokenizer, encoder, data)
    generation = copy.deepcopy(published)
    stop_token_ids = get_stop_token_ids(tokenizer, encoder, published)
    # Transformers rejects an empty list. A classification task may have no stop token.
    generation.eos_token_id = stop_token_ids or None
    generation.pad_token_id = next(
        (token for token in (tokenizer.pad_token_id, *stop_token_ids) if token is not None), None
    )
    generation.max_length = None
    # Labels are trained without a stop token, so limit generation to the longest one.
    generation.max_new_tokens = max(map(len, encoder.label_token_ids), default=data.max_tokens)
    try:
        generation.validate(strict=True)
    except ValueError:
        # Many models were published with sampling parameters but without `do_sample`, which Transformers now
        # refuses to save.
        generation.do_sample = True
    return tokenizer, generation


def _write_tokenizer_and_card(tokenizer: PreTrainedTokenizerFast, card: ModelCard, folder: Path) -> None:
    tokenizer.save_pretrained(folder)
    atomic_write(folder / CARD_FILE, card.text(_supports_system_role(tokenizer)).encode())


def _build_chat_template(tokenizer: PreTrainedTokenizerFast, encoder: Encoder, data: LanguageData) -> str:
    """Return a chat template that makes other tools produce the same tokens as in training."""
    if isinstance(data, TextData):
        template = "{{ messages[-1]['content'] }}"
    elif data.template == "model":
        template = get_chat_template(tokenizer, reasoning=uses_reasoning(data))
    else:
        template = "{% for message in messages %}{{ message['content'] + '\\n' }}{% endfor %}"
    prompt_ids = tokenizer.apply_chat_template(
        [{"role": "user", "content": _PROBE}],
        chat_template=template,
        add_generation_prompt=True,
        return_dict=False,
    )
    first_token = int(encoder.encode_prompt([Message(role="user", content=_PROBE)])[0])
    # Other tools add no BOS token to a rendered template, but training does if the tokenizer uses one.
    is_missing = first_token == tokenizer.bos_token_id and prompt_ids[:1] != [first_token]
    return "{{ bos_token }}" + template if is_missing else template


def _supports_system_role(tokenizer: PreTrainedTokenizerFast) -> bool:
    """Return whether the chat template accepts a system message."""
    messages = [{"role": "system", "content": _PROBE}, {"role": "user", "content": _PROBE}]
    try:
        tokenizer.apply_chat_template(messages, tokenize=False)
    except Exception:  # Templates are third-party code and can raise anything.
        return False
    return True
