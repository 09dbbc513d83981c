"""Adjustments that make a model's chat template usable for training, and reasoning in messages."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING

from tier_local.common.errors import InvalidInputError

if TYPE_CHECKING:
    from transformers import PreTrainedTokenizerFast

_REASONING = re.compile(r"\s*<think>(.*?)</think>(.*)", re.DOTALL)
_REASONING_HINTS = ("<think>", "</think>", "reasoning_content", "message.thinking")
_PLACEHOLDER = "\ufdd1"


def get_chat_template(
    tokenizer: PreTrainedTokenizerFast,
    template: str | None = None,
    *,
    reasoning: bool = False,
    is_classifier: bool = False,
) -> str:
    """Return the tokenizer's chat template, as both training and an exported model use it.

    Args:
        tokenizer: The base model's tokenizer.
        template: Replaces the tokenizer's own.
        reasoning: Whether the model reasons before it responds. If not, its thinking mode is switched off.
        is_classifier: Whether the model responds only with a label, and so needs all that precedes one.

    Raises:
        InvalidInputError: The tokenizer has no chat template, or several and no default.
    """
    if (template or tokenizer.chat_template) is None:
        raise InvalidInputError('the base model has no chat template; set data.template to "plain"')
    try:
        template = template or str(tokenizer.get_chat_template())
    except ValueError as error:
        raise InvalidInputError("the base model has several chat templates and no default") from error
    if "enable_thinking" in template:
        template = f"{{% set enable_thinking = {str(reasoning).lower()} %}}{template}"
    return template if reasoning else _align_generation_prompt(tokenizer, template, may_extend=is_classifier)


def has_reasoning_markup(template: str) -> bool:
    """Return whether a template treats reasoning specially. For any other, `<think>` is ordinary text."""
    return any(hint in template for hint in _REASONING_HINTS)


def join_reasoning(reasoning: str, response: str) -> str:
    """Return an assistant message's content as records store it, with the reasoning in `<think>` tags."""
    return f"<think>\n{reasoning}\n</think>\n\n{response}"


def split_reasoning(content: str) -> tuple[str, str]:
    """Return the reasoning (empty if there is none) and the response of an assistant message."""
    found = _REASONING.fullmatch(content)
    return (found[1].strip(), found[2].strip()) if found else ("", content)


def _align_generation_prompt(tokenizer: PreTrainedTokenizerFast, template: str, *, may_extend: bool) -> str:
    """Make the generation prompt end where the response of a completed turn begins.

    That drops DeepSeek-R1's `<think>`. With `may_extend`, it adds gpt-oss's channel header.
    """
    turns = [{"role": "user", "content": "x"}, {"role": "assistant", "content": _PLACEHOLDER}]
    options = {"chat_template": template, "tokenize": False}
    try:
        prompt = tokenizer.apply_chat_template(turns[:1], add_generation_prompt=True, **options)
        header, has_response, _ = tokenizer.apply_chat_template(turns, **options).partition(_PLACEHOLDER)
    except Exception:  # Templates can raise anything. The encoder reports it when it renders a record.
        return template
    # A final space belongs to the label's first token.
    missing = header.removeprefix(prompt).rstrip(" ") if header.startswith(prompt) else ""
    if prompt != header and prompt.startswith(header):
        aligned = f"text[:{len(header) - len(prompt)}]"
    elif may_extend and missing and has_response:
        aligned = f"text + {json.dumps(missing, ensure_ascii=False)}"
    else:
        return template
    # Jinja drops a final newline only at the end of the whole template.
    body = template.removesuffix("\n")
    return f"{{% set text %}}{body}{{% endset %}}{{{{ {aligned} if add_generation_prompt else text }}}}"
