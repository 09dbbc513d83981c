"""Export of a trained adapter as a PEFT folder or as a merged Transformers model.

An export includes the chat template used in training and a generation config with the stop tokens. Without
them, the model would not stop generating in other tools. A classifier's config also keeps it to its labels.

Every export is loaded again and compared with the trained model, before it gets its model card.

Shapes: T sequence length, V vocabulary size.
"""

import copy
import gc
import json
import re
import shutil
from pathlib import Path
from typing import Any

import torch
from peft import PeftModel
from torch import Tensor
from transformers import AutoTokenizer, GenerationConfig, PreTrainedTokenizerFast

from collegium.system.files import atomic_write
from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.adapter import FullFineTuning, Lora, PTuning, VirtualTokens
from contracts.task.data import ChoicesData, LanguageData, TextData
from contracts.task.peft_config import (
    PEFT_CONFIG_FILE,
    PEFT_WEIGHTS_FILE,
    build_peft_config,
    encode_virtual_tokens,
)
from tier_local.data.records import Message
from tier_local.errors import InvalidInputError, JobFailedError
from tier_local.kinds.base import ExportOptions
from tier_local.kinds.language.encoding import Encoder
from tier_local.kinds.language.generation import build_label_bias
from tier_local.kinds.model_card import escape_markdown, format_transformers_usage, write_model_card
from tier_local.models.auto_class import load_config, resolve_auto_class
from tier_local.models.language_model import (
    build_precision_options,
    load_model,
    load_model_as_stored,
    load_model_for_merging,
)
from tier_local.models.model_files import PROCESSOR_TEMPLATE_FILE, SMALL_FILES, copy_licences
from tier_local.models.tokenizer import load_tokenizer
from tier_local.training.adapters import attach

_CPU = torch.device("cpu")
_PROBE = "Is 38.5 °C a fever?"
_TEXT = "\ufdd1"
"""Stands for the user's text in the card's messages. A Unicode noncharacter."""
_FLOAT32_TOLERANCE, _ROUNDED_TOLERANCE = 1e-3, 0.05
"""Allowed relative error of the logits, without and with weights that were rounded to 16 bits."""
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
        JobFailedError: The written model differs from the trained one.
    """
    is_merged, tokenizer = options.base is None, load_tokenizer(model_folder)
    encoder = Encoder(tokenizer, spec.data)
    if is_merged:
        _write_merged(spec, tensors, model_folder, folder)
    else:
        _write_adapter(spec, tensors, options, folder)
    tokenizer.chat_template = _build_chat_template(tokenizer, encoder)
    tokenizer.save_pretrained(folder)
    published = load_model_as_stored(model_folder).generation_config
    _build_generation_config(published, tokenizer, encoder, options).save_pretrained(folder)
    copy_licences(model_folder.iterdir(), folder)
    messages = _build_messages(encoder.data, _supports_system_role(tokenizer))
    _verify(spec, tensors, model_folder, folder, encoder, messages, is_merged=is_merged)

    facts = {
        "training precision": spec.base_model.precision,
        "adapter": spec.adapter.method + (", merged into the model" if is_merged else ""),
    }
    library, usage = format_transformers_usage(
        resolve_auto_class(load_config(model_folder)),
        options,
        _CALL.format(messages=_format_messages(messages)),
        **({} if is_merged else build_precision_options(model_folder, spec.base_model.precision)),
    )
    write_model_card(spec, options, facts, library, f"{usage}\n\n{_describe_generation(encoder)}", folder)


def _write_adapter(spec: TaskSpec, tensors: Tensors, options: ExportOptions, folder: Path) -> None:
    if (config := build_peft_config(spec)) is None:
        raise InvalidInputError("full fine-tuning has no separate adapter to export; use --merged")
    config |= {"base_model_name_or_path": options.base, "revision": options.revision}
    atomic_write(folder / PEFT_CONFIG_FILE, f"{json.dumps(config, indent=2)}\n".encode())
    is_encoder = isinstance(spec.adapter, PTuning)
    weights = encode_virtual_tokens(tensors) if is_encoder else spec.manifest.encode(tensors)
    atomic_write(folder / PEFT_WEIGHTS_FILE, weights)


def _write_merged(spec: TaskSpec, tensors: Tensors, model_folder: Path, folder: Path) -> None:
    """Write the base model's files, with the adapter merged into its weights in their published dtype.

    A quantized base model is dequantized and stays so, because rounding to 4 bits again would erase much of
    the adapter's change.
    """
    if isinstance(spec.adapter, VirtualTokens):
        raise InvalidInputError(
            f"{spec.adapter.method} cannot be merged into the model's weights; omit --merged"
        )
    base = load_model_for_merging(model_folder, spec.base_model.precision)
    if isinstance(spec.adapter, Lora) and spec.adapter.adapts_head:
        _untie_head(base)
    attached = attach(base, spec.adapter)
    attached.load(tensors)
    module: Any = attached.module
    model = module if isinstance(spec.adapter, FullFineTuning) else module.merge_and_unload()
    # The published one may be invalid, and the export replaces it.
    model.generation_config = GenerationConfig()
    model.save_pretrained(folder)
    # A processor would prefer its own template file to the one used in training.
    for name in set(SMALL_FILES) - {PROCESSOR_TEMPLATE_FILE}:
        if (model_folder / name).is_file() and not (folder / name).exists():
            shutil.copyfile(model_folder / name, folder / name)


def _untie_head(model: Any) -> None:
    """Give the head its own weights, so that merging into it leaves the embeddings as in training."""
    head = model.get_output_embeddings()
    head.weight = torch.nn.Parameter(head.weight.clone(), requires_grad=False)
    model.config.tie_word_embeddings = model.config.get_text_config().tie_word_embeddings = False


def _build_generation_config(
    published: GenerationConfig, tokenizer: PreTrainedTokenizerFast, encoder: Encoder, options: ExportOptions
) -> GenerationConfig:
    """Return a config that stops where training did. A classifier's is greedy, and allows only its labels."""
    stop_token_ids = encoder.list_stop_tokens(published)
    if labels := _end_labels(encoder, stop_token_ids):
        generation = GenerationConfig(
            # `generate` takes whatever is not set here from an adapter's base model.
            do_sample=False,
            num_beams=1,
            repetition_penalty=1.0,
            no_repeat_ngram_size=0,
            max_new_tokens=max(map(len, labels)),
            sequence_bias=build_label_bias(labels, options.label_offsets),
        )
    else:
        generation = copy.deepcopy(published)
        generation.max_length, generation.max_new_tokens = None, encoder.data.max_tokens
    # Transformers rejects an empty list. A classification task may have no stop token.
    generation.eos_token_id = stop_token_ids or None
    generation.pad_token_id = next(
        (token for token in (tokenizer.pad_token_id, *stop_token_ids) if token is not None), None
    )
    try:
        generation.validate(strict=True)
    except ValueError:
        # Many models were published with sampling parameters but without `do_sample`, which Transformers now
        # refuses to save.
        generation.do_sample = True
    return generation


def _end_labels(encoder: Encoder, stop_token_ids: list[int]) -> list[list[int]]:
    """Return the labels' tokens, with a stop token where `max_new_tokens` would not end them in time."""
    longest = max(map(len, encoder.label_token_ids), default=0)
    return [
        [*label] if len(label) == longest or label[-1] in stop_token_ids else [*label, *stop_token_ids[:1]]
        for label in encoder.label_token_ids
    ]


def _build_chat_template(tokenizer: PreTrainedTokenizerFast, encoder: Encoder) -> str:
    """Return a chat template that makes other tools produce the same tokens as in training."""
    if isinstance(encoder.data, TextData):
        template = "{{ messages[-1]['content'] }}"
    else:
        plain = "{% for message in messages %}{{ message['content'] + '\\n' }}{% endfor %}"
        template = encoder.chat_template or plain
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


def _build_messages(data: LanguageData, supports_system_role: bool) -> list[dict[str, str]]:
    """Return the messages that prompt the model as in training, with `_TEXT` for the user's text."""
    content = data.prompt.replace("{text}", _TEXT) if isinstance(data, ChoicesData) else _TEXT
    if data.system is None:
        return [{"role": "user", "content": content}]
    if supports_system_role:
        return [{"role": "system", "content": data.system}, {"role": "user", "content": content}]
    return [{"role": "user", "content": f"{data.system}\n\n{content}"}]


def _format_messages(messages: list[dict[str, str]]) -> str:
    """Return Python source for the messages, in which the variable `text` takes the place of `_TEXT`."""

    def format_content(content: str) -> str:
        parts = re.split(f"({_TEXT})", content)
        return " + ".join("text" if part == _TEXT else repr(part) for part in parts if part)

    items = (
        f'{{"role": "{each["role"]}", "content": {format_content(each["content"])}}}' for each in messages
    )
    return f"[{', '.join(items)}]"


def _describe_generation(encoder: Encoder) -> str:
    advice = "Always give your inference tool the generation config: it defines the stop tokens."
    if isinstance(data := encoder.data, TextData):
        return f"The model continues a text. Its chat template passes the message through unchanged. {advice}"
    if not isinstance(data, ChoicesData):
        return advice
    # The task's author chose the labels: keep them from injecting lines.
    text = (
        f"The model's possible responses are: {escape_markdown(', '.join(data.completions))}. {advice} Its "
        "`sequence_bias` allows only these responses; a tool that ignores that key must be given the list."
    )
    if max(map(len, encoder.label_token_ids)) > 1:
        text += " `generate` chooses token by token, so in a close case it can miss the most probable label."
    return text


def _verify(
    spec: TaskSpec,
    tensors: Tensors,
    model_folder: Path,
    folder: Path,
    encoder: Encoder,
    messages: list[dict[str, str]],
    *,
    is_merged: bool,
) -> None:
    """Load an export as its card says, and compare its tokens, logits and labels with the trainer's."""

    def require(is_equal: bool, what: str) -> None:
        if not is_equal:
            raise JobFailedError(
                f"the export in {folder} differs from the trained model in its {what}, so it got no model "
                "card; delete it, and use `collegium predict` with this model"
            )

    tokenizer = AutoTokenizer.from_pretrained(folder, local_files_only=True, trust_remote_code=False)
    inputs = tokenizer.apply_chat_template(
        [each | {"content": each["content"].replace(_TEXT, _PROBE)} for each in messages],
        add_generation_prompt=True,
        return_dict=True,
        return_tensors="pt",
    )
    prompt = encoder.encode_prompt([Message(role="user", content=_PROBE)])
    require(inputs["input_ids"].tolist() == [prompt.tolist()], "token ids")

    precision, tokens_1T = spec.base_model.precision, inputs["input_ids"][:, : encoder.data.max_tokens]
    trained = attach(load_model(model_folder, precision, _CPU), spec.adapter)
    trained.load(tensors)
    expected_TV = _compute_logits(trained.module, tokens_1T)
    # Two large models may not fit into memory together.
    del trained
    gc.collect()
    model: Any = load_model_as_stored(folder) if is_merged else load_model(model_folder, precision, _CPU)
    is_exact = precision == "float32" and model.dtype == torch.float32
    if not is_merged:
        model = PeftModel.from_pretrained(model, folder, torch_device="cpu")
    error = (_compute_logits(model, tokens_1T) - expected_TV).norm() / expected_TV.norm()
    require(bool(error <= (_FLOAT32_TOLERANCE if is_exact else _ROUNDED_TOLERANCE)), "logits")

    if encoder.label_token_ids:
        config = GenerationConfig.from_pretrained(folder, local_files_only=True)
        response = model.generate(**inputs, generation_config=config)[0, len(prompt) :].tolist()
        require(response in _end_labels(encoder, config.eos_token_id or []), "labels")


@torch.inference_mode()
def _compute_logits(model: Any, tokens_1T: Tensor) -> Tensor:
    logits_TV: Tensor = model(input_ids=tokens_1T).logits[0].float()
    return logits_TV
