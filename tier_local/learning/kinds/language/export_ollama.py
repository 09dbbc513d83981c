"""The Modelfile with which Ollama serves a merged export.

Ollama runs no Jinja. It takes the most similar of its own templates, or else none. So the export's chat
template is rendered around placeholders, and the texts between them become a Go template.
"""

import json
import re
from pathlib import Path

from transformers import GenerationConfig, PreTrainedTokenizerFast

from collegium.common.system.files import atomic_write
from tier_local.learning.models.portable_files import adds_bos_token

MODELFILE = "Modelfile"
_DEFAULT_CONTEXT_TOKENS = 4096
_MARKER = "\ufdd1"
"""Surrounds a message's number. A Unicode noncharacter."""
_TEMPLATE = """\
{{{{- $next := {start} }}}}
{{{{- range .Messages }}}}
{{{{- if eq .Role "user" }}}}{{{{ $next }}}}{{{{ .Content }}}}
{{{{- else if eq .Role "system" }}}}{system}
{{{{- else }}}}{assistant}
{{{{- end }}}}
{{{{- end }}}}{{{{ {end} }}}}"""
_REFUSAL = '{{ template "this model takes no such message" . }}'
"""No template has that name, so Ollama responds with an error that quotes it."""


def write_modelfile(
    tokenizer: PreTrainedTokenizerFast, generation: GenerationConfig, max_tokens: int, folder: Path
) -> bool:
    """Write a Modelfile for the model in `folder`; return False if Go cannot express the chat template."""
    if (template := build_go_template(tokenizer)) is None:
        return False
    stops = (tokenizer.decode(token) for token in generation.eos_token_id or ())
    lines = [
        "FROM .",
        f'TEMPLATE """{template}"""',
        "PARAMETER temperature 0",
        "PARAMETER repeat_penalty 1",
        f"PARAMETER num_ctx {max(max_tokens, _DEFAULT_CONTEXT_TOKENS)}",
        f"PARAMETER num_predict {generation.max_new_tokens}",
        *(f'PARAMETER stop "{stop}"' for stop in stops if stop and stop.isprintable() and '"' not in stop),
    ]
    atomic_write(folder / MODELFILE, "".join(f"{line}\n" for line in lines).encode())
    return True


def build_go_template(tokenizer: PreTrainedTokenizerFast) -> str | None:
    """Return a template that renders as the tokenizer's does, and refuses the roles for which it cannot."""
    if (alone := _render_gaps(tokenizer, "user")) is None:
        return None
    start, end = alone
    system = assistant = _REFUSAL
    first = _render_gaps(tokenizer, "system", "user")
    if first and first[-1] == end:
        system = _format_turn(*first[:2])
    if chat := _render_gaps(tokenizer, "user", "assistant", "user"):
        turn = chat[1:3]
        # Some templates number their turns, or move the system message to the last one.
        if _render_gaps(tokenizer, *("user", "assistant") * 2, "user") == [start, *turn, *turn, end] and (
            not first
            or _render_gaps(tokenizer, "system", "user", "assistant", "user") == [*first[:2], *turn, end]
        ):
            assistant = _format_turn(*turn)
    return _TEMPLATE.format(start=_quote(start), system=system, assistant=assistant, end=_quote(end))


def _render_gaps(tokenizer: PreTrainedTokenizerFast, *roles: str) -> list[str] | None:
    """Return the texts around messages with these roles; None unless each appears once, and in order."""
    messages = [{"role": role, "content": f"{_MARKER}{index}{_MARKER}"} for index, role in enumerate(roles)]
    try:
        text = tokenizer.apply_chat_template(messages, add_generation_prompt=True, tokenize=False)
    except Exception:  # Templates are third-party code and can raise anything.
        return None
    if adds_bos_token(tokenizer):
        # Ollama adds one too.
        text = text.removeprefix(tokenizer.bos_token)
    parts = re.split(f"({_MARKER}[0-9]{_MARKER})", text)
    return parts[::2] if parts[1::2] == [each["content"] for each in messages] else None


def _format_turn(before: str, before_next_prompt: str) -> str:
    return f"{{{{ {_quote(before)} }}}}{{{{ .Content }}}}{{{{ $next = {_quote(before_next_prompt)} }}}}"


def _quote(text: str) -> str:
    """Return a Go string literal. It cannot end the Modelfile's string, which drops what is not printable."""
    literal = json.dumps(text, ensure_ascii=False)
    return "".join(each if each.isprintable() else f"\\U{ord(each):08x}" for each in literal)
