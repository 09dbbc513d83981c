"""Adjustments that make a model's chat template usable for training, and reasoning in messages."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from tier_local.common.errors import InvalidInputError

if TYPE_CHECKING:
    from transformers import PreTrainedTokenizerFast

_REASONING = re.compile(r"\s*<think>(.*?)</think>(.*)", re.DOTALL)
_REASONING_HINTS = ("<think>", "</think>", "reasoning_content", "message.thinking")
_PLACEHOLDER = "\ufdd1"


def get_chat_template(tokenizer: PreTrainedTokenizerFast, *, reasoning: bool = False) -> str:
    """Return the tokenizer's chat template, as both training and an exported model use it.

    Args:
        tokenizer: The base model's tokenizer.
        reasoning: Whether the model reasons before it responds. If not, its thinking mode is switched off.

    Raises:
        InvalidInputError: The tokenizer has no chat template, or several and no default.
    """
    if tokenizer.chat_template is None:
        raise InvalidInputError('the base model has no chat template; set data.template to "plain"')
    try:
        template: str = tokenizer.get_chat_template()
    except ValueError as error:
        raise InvalidInputError("the base model has several chat templates and no default") from error
    if "enable_thinking" in template:
        template = f"{{% set enable_thinking = {str(reasoning).lower()} %}}{template}"
    return template if reasoning else _without_prefill(tokenizer, template)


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


def _without_prefill(tokenizer: PreTrainedTokenizerFast, template: str) -> str:
    """Drop the end of the generation prompt that completed turns lack, such as DeepSeek-R1's `<think>`."""
    turns = [{"role": "user", "content": "x"}, {"role": "assistant", "content": _PLACEHOLDER}]
    options = {"chat_template": template, "tokenize": False}
    try:
        prompt = tokenizer.apply_chat_template(turns[:1], add_generation_prompt=True, **options)
        header = tokenizer.apply_chat_template(turns, **options).partition(_PLACEHOLDER)[0]
    except Exception:  # Templates can raise anything. The encoder reports it when it renders a record.
        return template
    if prompt == header or not prompt.startswith(header):
        return template
    # Jinja drops a final newline only at the end of the whole template.
    body, end = template.removesuffix("\n"), len(header) - len(prompt)
    return f"{{% set text %}}{body}{{% endset %}}{{{{ text[:{end}] if add_generation_prompt else text }}}}"
