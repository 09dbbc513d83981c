"""Export of a trained adapter as a PEFT folder or as a merged Transformers model.

An export includes the chat template used in training and a generation config that decodes as validation did:
greedily, and up to the stop tokens. A classifier's config also keeps it to its labels.

Every export is loaded again and compared with the trained model, before it gets its model card.

Shapes: T sequence length, V vocabulary size, S labels.
"""

import copy
import gc
import json
import logging
import re
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from peft import PeftModel
from transformers import AutoTokenizer, GenerationConfig, PreTrainedTokenizerFast

from collegium.common.system.files import atomic_write
from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.adapter import FullFineTuning, Lora, PTuning, VirtualTokens
from contracts.task.data import ChatData, ChoicesData, LanguageData, TextData, get_json_schema
from contracts.task.peft_config import (
    PEFT_CONFIG_FILE,
    PEFT_WEIGHTS_FILE,
    build_peft_config,
    encode_virtual_tokens,
)
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.image_scale import describe_scale
from tier_local.learning.data.records import Message
from tier_local.learning.kinds.base import ExportOptions
from tier_local.learning.kinds.export_check import (
    FLOAT32_TOLERANCE,
    ROUNDED_TOLERANCE,
    ExportMismatchError,
    require_same_outputs,
)
from tier_local.learning.kinds.language.encoding import Encoder
from tier_local.learning.kinds.language.export_serving import write_serving_files
from tier_local.learning.kinds.language.generation import (
    GREEDY_DECODING,
    build_label_bias,
    compute_prefix_offsets,
)
from tier_local.learning.kinds.language.vision import VisionTower, load_processor
from tier_local.learning.kinds.model_card import (
    CALIBRATION_FILE,
    escape_markdown,
    format_transformers_usage,
    write_model_card,
)
from tier_local.learning.models.auto_class import load_config, resolve_auto_class
from tier_local.learning.models.language_model import (
    build_precision_options,
    compute_logits,
    load_model,
    load_model_as_stored,
    load_model_for_merging,
    load_unused_tensors,
    merge_weights,
    save_whole_model,
)
from tier_local.learning.models.model_files import copy_licences
from tier_local.learning.models.portable_files import save_tokenizer
from tier_local.learning.models.tokenizer import get_control_tokens, load_tokenizer
from tier_local.learning.training.adapters import attach, ignore_peft_warnings

_CPU = torch.device("cpu")
_PROBE = "Is 38.5 °C a fever?"
_TEXT = "\ufdd1"
"""Stands for the user's text in the card's messages. A Unicode noncharacter."""
_MAX_PROBED_TOKENS = 8
_SCHEMA_FILE = "json_schema.json"
_LABELS_FILE = "labels.json"
_SAMPLING_KEYS = (
    *("temperature", "top_k", "top_p", "top_h", "min_p", "typical_p", "epsilon_cutoff", "eta_cutoff"),
    *("length_penalty", "early_stopping"),
)
"""Transformers refuses to save these beside greedy decoding."""
_JOIN_TEXT_PARTS = (
    "{% set joined = namespace(messages=[]) %}{% for message in messages %}"
    "{% set parts = message['content'] %}{% if parts is sequence and parts is not string "
    "and not parts | rejectattr('type', 'eq', 'text') | list %}"
    "{% set message = dict(message, content=parts | map(attribute='text') | join('\\n')) %}{% endif %}"
    "{% set joined.messages = joined.messages + [message] %}{% endfor %}{% set messages = joined.messages %}"
)
"""Starts a template. Servers give a vision-language model even plain text as a list of content parts."""
_ADD_SYSTEM = "{% if messages[0]['role'] != 'system' %}{% set messages = SYSTEM + messages %}{% endif %}"
"""Starts a template. As in training, a conversation without a system message gets the task's."""
_LOAD_TOKENIZER = """tokenizer = transformers.AutoTokenizer.from_pretrained(".")
"""
_LOAD_PROCESSOR = """tokenizer = transformers.AutoProcessor.from_pretrained(".")

from PIL import Image, ImageOps

image = ImageOps.exif_transpose(Image.open("image.png")).convert("RGB")
image = image.resize(({size}, {size}), Image.Resampling.BILINEAR)"""
_CALL = """{load}
text = "Your prompt"
messages = {messages}
inputs = tokenizer.apply_chat_template(
    messages, add_generation_prompt=True, tokenize=True, return_dict=True, return_tensors="pt"
)
config = transformers.GenerationConfig.from_pretrained(".")
output = model.generate(**inputs, generation_config=config)
print(tokenizer.decode(output[0, inputs["input_ids"].shape[1] :], skip_special_tokens=True))"""
_CLEAR_STOP_STRINGS = "model.generation_config.stop_strings = None  # training did not use them\n"
_SCORE_LABELS = """

import torch

scores = []
for label in {labels}:  # each label's tokens
    ids = torch.tensor([inputs["input_ids"][0].tolist() + label[:-1]])
{images}    with torch.no_grad():
        logits = model(input_ids=ids{arguments}).logits[0, -len(label) :].float()
    scores.append(logits.log_softmax(dim=-1)[range(len(label)), label].sum())
scores = torch.stack(scores){calibration}
probabilities = scores.softmax(dim=0)"""
_PASS_IMAGES = """\
    others = {name: inputs[name] for name in inputs if name not in ("input_ids", "attention_mask")}
    for name in [name for name in others if name.endswith("token_type_ids")]:
        others[name] = torch.nn.functional.pad(others[name], (0, len(label) - 1))
"""

logger = logging.getLogger("collegium.export")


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
        ExportMismatchError: The written model differs from the trained one.
    """
    is_merged, tokenizer = options.base is None, load_tokenizer(model_folder)
    encoder = Encoder.load(tokenizer, spec.data, model_folder)
    published = load_model_as_stored(model_folder)
    takes_parts = encoder.chat_template is None or published.config.get_text_config() is not published.config
    tokenizer.chat_template = _build_chat_template(tokenizer, encoder, takes_parts)
    generation = _build_generation_config(published.generation_config, tokenizer, encoder, options)
    is_rounded = is_merged and spec.base_model.precision == "float32" and published.dtype != torch.float32
    call = (_CLEAR_STOP_STRINGS if published.generation_config.stop_strings else "") + _CALL
    del published
    messages = _build_messages(encoder.data, _supports_system_role(tokenizer))

    def write(dtype: torch.dtype | None) -> None:
        if is_merged:
            _write_merged(spec, tensors, model_folder, dtype, folder)
        else:
            _write_adapter(spec, tensors, options, folder)
        if encoder.images:
            encoder.images.save(tokenizer.chat_template, folder)
        save_tokenizer(tokenizer, model_folder, folder)
        generation.save_pretrained(folder)
        _verify_tokens(folder, encoder, messages, takes_parts)
        _verify_outputs(spec, tensors, model_folder, options, folder, encoder)

    is_written = False
    # Not `except`, whose traceback would keep the first model in memory.
    with suppress(ExportMismatchError) if is_rounded else nullcontext():
        write(None)
        is_written = True
    if not is_written:
        write(torch.float32)
        logger.warning("the export is in float32, as in training, because 16 bits would change the model")
    copy_licences(model_folder.iterdir(), folder)
    if (schema := get_json_schema(spec.data)) is not None:
        # In the order of the keys in training.
        atomic_write(folder / _SCHEMA_FILE, f"{json.dumps(schema, indent=2, sort_keys=True)}\n".encode())

    if isinstance(data := encoder.data, ChoicesData):
        labels = dict(zip(data.completions, data.labels, strict=True))
        atomic_write(folder / _LABELS_FILE, f"{json.dumps(labels, indent=2)}\n".encode())

    facts = {
        "training precision": spec.base_model.precision,
        "adapter": spec.adapter.method + (", merged into the model" if is_merged else ""),
    }
    image = encoder.data.image
    load = _LOAD_PROCESSOR.format(size=image.image_size) if image else _LOAD_TOKENIZER
    library, usage = format_transformers_usage(
        resolve_auto_class(load_config(model_folder)),
        options,
        call.format(load=load, messages=_format_messages(messages, has_image=bool(image)))
        + _format_label_scoring(encoder, options),
        **({} if is_merged else build_precision_options(model_folder, spec.base_model.precision)),
    )
    notes = [usage, _describe_generation(encoder), *([describe_scale(image)] if image else ())]
    notes.append(write_serving_files(spec, encoder, generation, options, folder))
    write_model_card(spec, options, facts, library, "\n\n".join(notes), folder)


def _write_adapter(spec: TaskSpec, tensors: Tensors, options: ExportOptions, folder: Path) -> None:
    if (config := build_peft_config(spec)) is None:
        raise InvalidInputError("full fine-tuning has no separate adapter to export; use --merged")
    config |= {"base_model_name_or_path": options.base, "revision": options.revision}
    atomic_write(folder / PEFT_CONFIG_FILE, f"{json.dumps(config, indent=2)}\n".encode())
    is_encoder = isinstance(spec.adapter, PTuning)
    weights = encode_virtual_tokens(tensors) if is_encoder else spec.manifest.encode(tensors)
    atomic_write(folder / PEFT_WEIGHTS_FILE, weights)


def _write_merged(
    spec: TaskSpec, tensors: Tensors, model_folder: Path, dtype: torch.dtype | None, folder: Path
) -> None:
    """Write the base model's files, with the adapter merged into its weights; by default in their own dtype.

    A quantized base model is dequantized and stays so, because rounding to 4 bits again would erase much of
    the adapter's change.
    """
    if isinstance(spec.adapter, VirtualTokens):
        raise InvalidInputError(
            f"{spec.adapter.method} cannot be merged into the model's weights; omit --merged"
        )
    unused = load_unused_tensors(model_folder)
    base = load_model_for_merging(model_folder, spec.base_model.precision)
    if dtype is not None:
        base.to(dtype)
    attached = attach(base, spec.adapter)
    attached.load(tensors)
    model: Any = attached.module
    if isinstance(spec.adapter, Lora) and spec.adapter.adapts_head:
        with ignore_peft_warnings():
            model = merge_weights(model)
    elif not isinstance(spec.adapter, FullFineTuning):
        model = model.merge_and_unload()
    save_whole_model(model, unused, model_folder, folder)


def _build_generation_config(
    published: GenerationConfig, tokenizer: PreTrainedTokenizerFast, encoder: Encoder, options: ExportOptions
) -> GenerationConfig:
    """Return a greedy config that stops where training did. A classifier's allows only its labels."""
    stop_token_ids = encoder.list_stop_tokens(published)
    if labels := _end_labels(encoder, stop_token_ids):
        generation = GenerationConfig(
            **GREEDY_DECODING,
            max_new_tokens=max(map(len, encoder.label_token_ids)),
            sequence_bias=build_label_bias(labels, options.unscaled_offsets),
        )
    else:
        generation = copy.deepcopy(published)
        generation.max_length, generation.max_new_tokens = None, encoder.data.max_tokens
        generation.stop_strings = None
        for key, value in {**dict.fromkeys(_SAMPLING_KEYS), **GREEDY_DECODING}.items():
            setattr(generation, key, value)
    # Transformers rejects an empty list. A classification task may have no stop token.
    generation.eos_token_id = stop_token_ids or None
    generation.pad_token_id = next(
        (token for token in (tokenizer.pad_token_id, *stop_token_ids) if token is not None), None
    )
    return generation


def _format_label_scoring(encoder: Encoder, options: ExportOptions) -> str:
    """Return the card's code for a classifier's probabilities; empty for any other task."""
    if not encoder.label_token_ids:
        return ""
    calibration = ""
    if options.label_offsets is not None:
        offsets = options.label_offsets.tolist()
        calibration = f" * {options.logit_scale} + torch.tensor({offsets})  # applies {CALIBRATION_FILE}"
    images, arguments = (_PASS_IMAGES, ", **others") if encoder.images else ("", "")
    labels = list(map(list, encoder.label_token_ids))
    return _SCORE_LABELS.format(labels=labels, calibration=calibration, images=images, arguments=arguments)


def _end_labels(encoder: Encoder, stop_token_ids: list[int]) -> list[list[int]]:
    """Return the labels' tokens, each with a stop token, because a server may raise `max_new_tokens`."""
    # The template's is a control token, which no tool shows as text.
    stop = stop_token_ids[:1] if (token := encoder.end_of_turn_token_id) is None else [token]
    return [[*label] if [label[-1]] == stop else [*label, *stop] for label in encoder.label_token_ids]


def _build_chat_template(tokenizer: PreTrainedTokenizerFast, encoder: Encoder, takes_parts: bool) -> str:
    """Return a chat template that makes other tools produce the same tokens as in training."""
    if isinstance(encoder.data, TextData):
        # The sum fails for a list with an image, which would otherwise be printed.
        template = "{{ messages[-1]['content'] + '' }}"
    else:
        message = f"message['content'] + {encoder.message_end!r}"
        plain = "{% for message in messages %}{{ " + message + " }}{% endfor %}"
        template = encoder.chat_template or plain
    if encoder.data.system is not None and not encoder.images and _supports_system_role(tokenizer, template):
        system = f"[{{'role': 'system', 'content': {json.dumps(encoder.data.system, ensure_ascii=False)}}}]"
        template = _ADD_SYSTEM.replace("SYSTEM", system) + template
    template = _JOIN_TEXT_PARTS + template if takes_parts and not encoder.images else template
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


def _supports_system_role(tokenizer: PreTrainedTokenizerFast, template: str | None = None) -> bool:
    """Return whether a chat template, by default the tokenizer's, accepts a system message."""
    messages = [{"role": "system", "content": _PROBE}, {"role": "user", "content": _PROBE}]
    try:
        tokenizer.apply_chat_template(messages, chat_template=template, tokenize=False)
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


def _format_messages(messages: list[dict[str, str]], *, has_image: bool) -> str:
    """Return Python source for the messages, in which the variable `text` takes the place of `_TEXT`."""

    def format_content(content: str) -> str:
        parts = re.split(f"({_TEXT})", content)
        text = " + ".join("text" if part == _TEXT else repr(part) for part in parts if part)
        image = '{"type": "image", "image": image}, ' if _TEXT in content else ""
        return f'[{image}{{"type": "text", "text": {text}}}]' if has_image else text

    items = (
        f'{{"role": "{each["role"]}", "content": {format_content(each["content"])}}}' for each in messages
    )
    return f"[{', '.join(items)}]"


def _describe_generation(encoder: Encoder) -> str:
    advice = "Always give your inference tool the generation config: it defines the stop tokens."
    if isinstance(data := encoder.data, TextData):
        return f"The model continues a text. Its chat template passes the message through unchanged. {advice}"
    if get_json_schema(data) is not None:
        return f"The model responds with JSON, for which `{_SCHEMA_FILE}` has the schema. {advice}"
    if not isinstance(data, ChoicesData):
        return advice
    pairs = zip(data.completions, data.labels, strict=True)
    responses = ", ".join(word if word == label else f"{word} (for {label})" for word, label in pairs)
    # The task's author chose the labels: keep them from injecting lines.
    text = (
        f"The model's possible responses are: {escape_markdown(responses)}. `{_LABELS_FILE}` maps each to "
        f"its label. {advice} Its `sequence_bias` allows only these responses."
    )
    if max(map(len, encoder.label_token_ids)) > 1:
        text += " `generate` chooses token by token, so it can miss the most probable label."
    return text


def _verify_tokens(folder: Path, encoder: Encoder, messages: list[dict[str, str]], takes_parts: bool) -> None:
    """Load an export's tokenizer as its card says, and compare its prompts with the trainer's."""
    tokenizer = AutoTokenizer.from_pretrained(folder, local_files_only=True, trust_remote_code=False)
    for (first, *later), expected in _encode_probes(tokenizer, encoder):
        conversation = [
            each | {"content": each["content"].replace(_TEXT, first.content)} for each in messages
        ]
        conversation += [{"role": each.role, "content": each.content} for each in later]
        in_parts = [each | {"content": [{"type": "text", "text": each["content"]}]} for each in conversation]
        for form in (conversation, in_parts) if takes_parts else (conversation,):
            found = tokenizer.apply_chat_template(form, add_generation_prompt=True, return_dict=False)
            if found != expected.tolist():
                raise ExportMismatchError(folder, "its token ids")


def _encode_probes(
    tokenizer: PreTrainedTokenizerFast, encoder: Encoder
) -> Iterator[tuple[list[Message], NDArray[np.int32]]]:
    """Yield conversations with their prompts: a question, words that were added, and a second turn."""
    question = Message(role="user", content=_PROBE)
    control = set(get_control_tokens(tokenizer))
    words = [each for each in tokenizer.get_added_vocab() if each.isalnum() and each not in control]
    for text in filter(None, (_PROBE, " ".join(words[-_MAX_PROBED_TOKENS:]))):
        yield (turns := [Message(role="user", content=text)]), encoder.encode_prompt(turns)
    if isinstance(encoder.data, ChatData):
        turns = [question, Message(role="assistant", content="Yes."), question]
        # Some templates take only one turn.
        with suppress(InvalidInputError):
            yield turns, encoder.encode_prompt(turns)


def _verify_outputs(
    spec: TaskSpec,
    tensors: Tensors,
    model_folder: Path,
    options: ExportOptions,
    folder: Path,
    encoder: Encoder,
) -> None:
    """Load an export's model as its card says, and compare its logits and labels with the trainer's."""
    precision, is_merged = spec.base_model.precision, options.base is None
    prompt = encoder.encode_prompt([Message(role="user", content=_PROBE)]).tolist()
    rows = [prompt if encoder.label_token_ids else prompt[: encoder.data.max_tokens]]
    if isinstance(spec.adapter, Lora) and isinstance(indices := spec.adapter.trainable_token_indices, tuple):
        rows = [*filter(None, [list(indices[-_MAX_PROBED_TOKENS:])]), *rows]

    base = load_model(model_folder, precision, _CPU)
    trained_inputs, served_inputs = _prepare_image_probe(base, precision, encoder, folder)
    trainer = attach(base, spec.adapter)
    trainer.load(None)
    untrained_TV = _run_probes(trainer.module, trained_inputs, rows)
    trainer.load(tensors)
    trained_TV = _run_probes(trainer.module, trained_inputs, rows)
    branches = list(_score_branches(trainer.module, prompt, encoder, options))
    # Two large models may not fit into memory together.
    del base, trainer
    gc.collect()

    model: Any = load_model_as_stored(folder) if is_merged else load_model(model_folder, precision, _CPU)
    is_exact = precision == "float32" and model.dtype == torch.float32
    rounded_TV = None if is_exact else untrained_TV
    if not is_merged:
        with ignore_peft_warnings():
            model = PeftModel.from_pretrained(model, folder, torch_device="cpu")
    elif model.dtype != getattr(torch, precision, None):
        rounded_TV = _run_probes(load_model_for_merging(model_folder, precision), served_inputs, rows)
    require_same_outputs(
        folder,
        _run_probes(model, served_inputs, rows),
        trained_TV,
        untrained_TV,
        rounded_untrained=rounded_TV,
        is_noisy=precision != "float32",
    )
    if not encoder.label_token_ids:
        return

    config = GenerationConfig.from_pretrained(folder, local_files_only=True)
    model.generation_config.stop_strings = None
    # As a server would, so that the model has to stop by itself.
    config.max_new_tokens += 2 if config.eos_token_id else 0
    prompt_1T, ended = torch.tensor([prompt]), _end_labels(encoder, config.eos_token_id or [])
    output_1T = model.generate(
        input_ids=prompt_1T, attention_mask=torch.ones_like(prompt_1T), generation_config=config
    )
    if (response := output_1T[0, len(prompt) :].tolist()) not in ended:
        raise ExportMismatchError(folder, "its labels")
    margin = (FLOAT32_TOLERANCE if is_exact else ROUNDED_TOLERANCE) * float(trained_TV[-1].abs().max())
    for scores in branches:
        best = max(scores, key=scores.__getitem__)
        if scores[chosen := tuple(response[: len(best)])] < scores[best] - margin:
            raise ExportMismatchError(folder, "its labels")
        if chosen != best:
            # Rounding has decided a close case.
            return


def _prepare_image_probe(
    base: Any, precision: str, encoder: Encoder, folder: Path
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return a model's inputs for an image: the trainer's, and those from the export's processor."""
    if (images := encoder.images) is None:
        return {}, {}
    tokens = encoder.encode_prompt([Message(role="user", content=_PROBE)], images.probe)
    input_ids_1T = torch.tensor(tokens, dtype=torch.long)[None]
    processor = load_processor(images.folder, folder)
    conversation = [
        {"role": each["role"], "content": [{"type": "text", "text": each["content"].replace(_TEXT, _PROBE)}]}
        for each in _build_messages(encoder.data, _supports_system_role(processor.tokenizer))
    ]
    parts: Any = conversation[-1]["content"]
    parts.insert(0, {"type": "image", "image": images.load(images.probe)})
    served = processor.apply_chat_template(
        conversation, add_generation_prompt=True, tokenize=True, return_dict=True, return_tensors="pt"
    )
    if not torch.equal(served["input_ids"], input_ids_1T):
        raise ExportMismatchError(folder, "the token ids of an image")
    trained = VisionTower(base, images, precision)(input_ids_1T, [images.probe])
    return trained | {"input_ids": input_ids_1T}, dict(served)


@torch.inference_mode()
def _run_probes(model: Any, image_inputs: dict[str, Any], rows: list[list[int]]) -> torch.Tensor:
    """Return the logits of the last tokens after any image, and then those of the rows, `(T, V)`."""
    after_image = [model(**image_inputs).logits[0, -_MAX_PROBED_TOKENS:].float()] if image_inputs else []
    return torch.cat([*after_image, compute_logits(model, rows)])


def _score_branches(
    model: Any, prompt: list[int], encoder: Encoder, options: ExportOptions
) -> Iterator[dict[tuple[int, ...], float]]:
    """Choose a label greedily, and yield the score of each longer prefix wherever the labels branch."""
    offsets = compute_prefix_offsets(encoder.label_token_ids, options.unscaled_offsets)
    prefix: tuple[int, ...] = ()
    while scores := {each: offset for each, offset in offsets.items() if each[:-1] == prefix}:
        if len(scores) > 1:
            logits_V = compute_logits(model, [[*prompt, *prefix]])[-1]
            yield (scores := {each: offset + float(logits_V[each[-1]]) for each, offset in scores.items()})
        prefix = max(scores, key=scores.__getitem__)
