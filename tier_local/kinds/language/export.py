"""Export of a trained adapter as a PEFT folder or as a merged Transformers model.

An export includes the chat template used in training and a generation config with the stop tokens. Without
them, the model would not stop generating in other tools.

Some vision-language models load with other classes than those named here; the model card shows which.
"""

import copy
import json
from pathlib import Path
from typing import Any

from transformers import GenerationConfig, PreTrainedTokenizerFast

from collegium.system.files import atomic_write
from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.adapter import FullFineTuning, PTuning, VirtualTokens
from contracts.task.data import ChoicesData, LanguageData, TextData, require_language_data, uses_reasoning
from contracts.task.peft_config import (
    PEFT_CONFIG_FILE,
    PEFT_WEIGHTS_FILE,
    build_peft_config,
    encode_virtual_tokens,
)
from tier_local.data.records import Message
from tier_local.errors import InvalidInputError
from tier_local.kinds.base import ExportOptions
from tier_local.kinds.language.chat_templates import get_chat_template
from tier_local.kinds.language.encoding import Encoder
from tier_local.kinds.model_card import escape_markdown, format_transformers_usage, write_model_card
from tier_local.models.auto_class import resolve_auto_class
from tier_local.models.language_model import load_model_as_stored, load_model_for_merging
from tier_local.models.model_files import copy_licences
from tier_local.models.tokenizer import load_tokenizer
from tier_local.training.adapters import attach

_PROBE = "x"
_CALL = """tokenizer = transformers.AutoTokenizer.from_pretrained(".")

text = "Your prompt"
messages = {messages}
inputs = tokenizer.apply_chat_template(
    messages, add_generation_prompt=True, return_dict=True, return_tensors="pt"
)
config = transformers.GenerationConfig.from_pretrained(".")
output = model.generate(**inputs, generation_config=config)
print(tokenizer.decode(output[0, inputs["input_ids"].shape[1] :], skip_special_tokens=True))"""


def export_model(
    spec: TaskSpec, tensors: Tensors, model_folder: Path, options: ExportOptions, folder: Path
) -> None:
    """Write a folder for `AutoPeftModelForCausalLM`, or without `options.base` for `AutoModelForCausalLM`.

    Args:
        spec: The task that the adapter was trained for.
        tensors: The adapter's float32 tensors.
        model_folder: Local folder of the base model.
        options: Names the base model for other machines, unless the adapter is to be merged into it.
        folder: Existing output folder.

    Raises:
        InvalidInputError: The task's method cannot be exported in this form.
    """
    data, is_merged = require_language_data(spec.data), options.base is None
    model = _merge(spec, tensors, model_folder) if is_merged else load_model_as_stored(model_folder)
    tokenizer, model.generation_config = _build_inference_config(data, model_folder, model.generation_config)
    if is_merged:
        model.save_pretrained(folder)
    else:
        _write_adapter(spec, tensors, options, folder)
        model.generation_config.save_pretrained(folder)
    tokenizer.save_pretrained(folder)
    copy_licences(model_folder.iterdir(), folder)
    facts = {
        "training precision": spec.base_model.precision,
        "adapter": spec.adapter.method + (", merged into the model" if is_merged else ""),
    }
    note, messages = _format_messages(data, _supports_system_role(tokenizer))
    call = _CALL.format(messages=messages)
    library, usage = format_transformers_usage(resolve_auto_class(model.config), options, call)
    usage += f"\n\n{note}Always give your inference tool the generation config: it defines the stop tokens."
    write_model_card(spec, options, facts, library, usage, folder)


def _write_adapter(spec: TaskSpec, tensors: Tensors, options: ExportOptions, folder: Path) -> None:
    if (config := build_peft_config(spec)) is None:
        raise InvalidInputError("full fine-tuning has no separate adapter to export; use --merged")
    config |= {"base_model_name_or_path": options.base, "revision": options.revision}
    atomic_write(folder / PEFT_CONFIG_FILE, f"{json.dumps(config, indent=2)}\n".encode())
    is_encoder = isinstance(spec.adapter, PTuning)
    weights = encode_virtual_tokens(tensors) if is_encoder else spec.manifest.encode(tensors)
    atomic_write(folder / PEFT_WEIGHTS_FILE, weights)


def _merge(spec: TaskSpec, tensors: Tensors, model_folder: Path) -> Any:
    """Return the base model with the adapter merged in, in the dtype in which it was published.

    A quantized base model is dequantized and stays so, because rounding to 4 bits again would erase much of
    the adapter's change.
    """
    if isinstance(spec.adapter, VirtualTokens):
        raise InvalidInputError(
            f"{spec.adapter.method} cannot be merged into the model's weights; omit --merged"
        )
    attached = attach(load_model_for_merging(model_folder, spec.base_model.precision), spec.adapter)
    attached.load(tensors)
    module: Any = attached.module
    return module if isinstance(spec.adapter, FullFineTuning) else module.merge_and_unload()


def _build_inference_config(
    data: LanguageData, model_folder: Path, published: GenerationConfig
) -> tuple[PreTrainedTokenizerFast, GenerationConfig]:
    """Return a tokenizer and a generation config that reproduce the prompting used in training."""
    tokenizer = load_tokenizer(model_folder)
    encoder = Encoder(tokenizer, data)
    tokenizer.chat_template = _build_chat_template(tokenizer, encoder, data)
    generation = copy.deepcopy(published)
    stop_token_ids = encoder.list_stop_tokens(published)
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


def _format_messages(data: LanguageData, supports_system_role: bool) -> tuple[str, str]:
    """Return a note on the labels, if any, and Python source for the example's `messages`."""
    sentence, content = "", "text"
    if isinstance(data, TextData):
        sentence = "The model continues a text. Its chat template passes the message through unchanged. "
    if isinstance(data, ChoicesData):
        # The task's author chose the labels: keep them from injecting lines.
        sentence = f"The model's possible responses are: {escape_markdown(', '.join(data.completions))}. "
        if data.prompt != "{text}":
            content = f"{data.prompt!r}.replace('{{text}}', text)"
    if data.system is None:
        return sentence, f'[{{"role": "user", "content": {content}}}]'
    if supports_system_role:
        system = f'{{"role": "system", "content": {data.system!r}}}'
        return sentence, f'[{system}, {{"role": "user", "content": {content}}}]'
    return sentence, f'[{{"role": "user", "content": {data.system + chr(10) * 2!r} + {content}}}]'
