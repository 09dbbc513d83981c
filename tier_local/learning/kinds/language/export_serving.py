"""The request fields and command line with which a server responds as the validated model did.

vLLM's rules are from vllm-project/vllm at be2de711: `vllm/lora/peft_helper.py` (DoRA and the rank),
`vllm/lora/utils.py` (the tensors' names), `vllm/config/lora.py` (the ranks) and `vllm/config/model.py`
(`do_sample` is ignored).
"""

import json
import shlex
from itertools import takewhile
from pathlib import Path
from typing import Any

import numpy as np
from transformers import GenerationConfig

from collegium.common.system.files import atomic_write
from contracts.names import slugify
from contracts.task import TaskSpec
from contracts.task.adapter import Adapter, Lora, VirtualTokens
from contracts.task.data import get_json_schema, uses_reasoning
from tier_local.learning.kinds.base import ExportOptions
from tier_local.learning.kinds.language.encoding import Encoder
from tier_local.learning.kinds.language.export_ollama import MODELFILE, write_modelfile

_REQUEST_FILE = "request.json"
_MAX_LOGIT_BIAS = 100.0
"""The limit in OpenAI's API."""
_VLLM_RANKS = (8, 16, 32, 64, 128, 256, 320, 512)
"""The values of `--max-lora-rank`, which is 16 by default."""


def write_serving_files(
    spec: TaskSpec, encoder: Encoder, generation: GenerationConfig, options: ExportOptions, folder: Path
) -> str:
    """Write a request's fields, and for a merged model a Modelfile; return the card's section on serving.

    The encoder's tokenizer must have the export's chat template.
    """
    request = _build_request(encoder, options)
    atomic_write(folder / _REQUEST_FILE, f"{json.dumps(request, indent=2, sort_keys=True)}\n".encode())
    if obstacle := options.base and _find_vllm_obstacle(spec.adapter):
        remedy = "use PEFT" if isinstance(spec.adapter, VirtualTokens) else "export it with `--merged`"
        return f"## Serve\n\nvLLM cannot load an adapter with {obstacle}; {remedy}."
    commands, notes = [_format_vllm_command(spec, options)], ""
    if options.base is None and not encoder.images:
        has_modelfile = write_modelfile(encoder.tokenizer, generation, encoder.data.max_tokens, folder)
        if has_modelfile and not encoder.label_token_ids:
            commands.append(f"ollama create {slugify(spec.name) or 'model'} --file {MODELFILE}")
            notes = (
                " Ollama splits some models' prompts into other tokens, and does not trim messages, so "
                "compare its responses with those of `collegium predict`."
            )
    if encoder.label_token_ids:
        notes = " Ollama ignores `logit_bias`, so it can respond with text that is no label."
    if encoder.label_token_ids and "logit_bias" not in request:
        notes = " No field restricts the response to labels of several tokens: give your server their list."
    return (
        "## Serve\n\nIn this folder:\n\n```sh\n" + "\n# or\n".join(commands) + "\n```\n\n"
        f"Add the fields of `{_REQUEST_FILE}` to every chat completion request. Without them, a server "
        f"samples, whereas validation took the most probable response.{notes}"
    )


def _build_request(encoder: Encoder, options: ExportOptions) -> dict[str, Any]:
    """Return the fields of OpenAI's chat completion request under which a server decides as `predict`."""
    request: dict[str, Any] = {"temperature": 0}
    if (labels := encoder.label_token_ids) and max(map(len, labels)) == 1:
        offsets = np.zeros(len(labels)) if options.unscaled_offsets is None else options.unscaled_offsets
        biases = (_MAX_LOGIT_BIAS + offsets - offsets.max()).clip(min=-_MAX_LOGIT_BIAS).tolist()
        by_token = {str(token): bias for (token,), bias in zip(labels, biases, strict=True)}
        return request | {"max_tokens": 1, "logit_bias": by_token}
    # A grammar would leave no room for reasoning.
    if (schema := get_json_schema(encoder.data)) is not None and not uses_reasoning(encoder.data):
        named = {"name": "response", "schema": _allow_learnt_order(schema)}
        request["response_format"] = {"type": "json_schema", "json_schema": named}
    return request


def _allow_learnt_order(schema: Any) -> Any:
    """Return a schema that requires no key after an optional one.

    The model has learnt sorted keys. llama.cpp and Ollama make it write the required ones first, after which
    it would leave out the optional ones that it has passed.
    """
    if isinstance(schema, list | tuple):
        return list(map(_allow_learnt_order, schema))
    if not isinstance(schema, dict):
        return schema
    own = {key: _allow_learnt_order(part) for key, part in schema.items()}
    if isinstance(required := own.get("required"), list) and isinstance(own.get("properties"), dict):
        own["required"] = list(takewhile(required.__contains__, sorted({*own["properties"], *required})))
    return own


def _find_vllm_obstacle(adapter: Adapter) -> str | None:
    if not isinstance(adapter, Lora) or adapter.method == "dora":
        return f"the method `{adapter.method}`"
    return "`trainable_token_indices`" if adapter.trainable_token_indices else None


def _format_vllm_command(spec: TaskSpec, options: ExportOptions) -> str:
    if options.base is None:
        return f"vllm serve . --served-model-name {spec.name}"
    assert isinstance(spec.adapter, Lora)
    rank = next(each for each in _VLLM_RANKS if each >= spec.adapter.rank)
    base = shlex.join([options.base, *(("--revision", options.revision) if options.revision else ())])
    # Otherwise it takes the base model's chat template and stop tokens.
    return (
        f"vllm serve {base} --tokenizer . --generation-config . \\\n"
        f"  --enable-lora --max-lora-rank {rank} --lora-modules {spec.name}=."
    )
