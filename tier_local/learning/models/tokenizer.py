"""Loading of a base model's tokenizer."""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from tier_local.common.errors import InvalidInputError, summarize_error
from tier_local.learning.models.model_files import PROCESSOR_TEMPLATE_FILE

if TYPE_CHECKING:
    from transformers import PreTrainedTokenizerFast

_PROBE = "\ufdd0"
"""A Unicode noncharacter, which no template writes by itself."""


def load_tokenizer(folder: Path) -> PreTrainedTokenizerFast:
    """Load the tokenizer of the base model in `folder`, with truncation and padding disabled.

    Raises:
        InvalidInputError: Loading fails, or it is not a fast tokenizer, which is needed for character
            offsets.
    """
    from transformers import AutoTokenizer

    try:
        # Otherwise a site that has `mistral-common` would read `tekken.json`, and get other tokens.
        tokenizer = AutoTokenizer.from_pretrained(
            folder, local_files_only=True, trust_remote_code=False, mistral_format=False
        )
        if tokenizer.chat_template is None:
            _load_processor_template(tokenizer, folder / PROCESSOR_TEMPLATE_FILE)
    except Exception as error:  # `tokenizers` raises plain Exception.
        reason = summarize_error(error)
        raise InvalidInputError(f"the base model's tokenizer cannot be read: {reason}") from error
    if not tokenizer.is_fast:
        raise InvalidInputError(
            "the base model has no fast tokenizer (tokenizer.json); load and save it once with Transformers"
        )
    tokenizer.backend_tokenizer.no_truncation()
    tokenizer.backend_tokenizer.no_padding()
    return tokenizer


def _load_processor_template(tokenizer: PreTrainedTokenizerFast, file: Path) -> None:
    """Load the processor's template file, the only place where some vision-language models have one."""
    if not file.is_file():
        return
    template = json.loads(file.read_bytes())["chat_template"]
    probe = [{"role": "user", "content": _PROBE}]
    # Templates that expect a list of content parts silently drop a plain string.
    if _PROBE in tokenizer.apply_chat_template(probe, chat_template=template, tokenize=False):
        tokenizer.chat_template = template


def get_control_tokens(tokenizer: PreTrainedTokenizerFast) -> list[str]:
    """Return the added tokens that the tokenizer marks as special or the template writes, longest first.

    Other added tokens, such as medical terms or the placeholder `[NAME]`, are text.
    """
    markup = _collect_markup(tokenizer)
    added = ((str(token), token.special) for token in tokenizer.added_tokens_decoder.values())
    names = (
        name
        for name, is_special in added
        # A template also contains ordinary words, such as "user".
        if is_special or (name.strip() in markup and not name.strip()[:1].isalnum())
    )
    return sorted((name for name in names if len(name.strip()) > 1), key=len, reverse=True)


def _collect_markup(tokenizer: PreTrainedTokenizerFast) -> str:
    """Return the chat template's source, and what it writes for each role, which it may put together."""
    texts = [str(tokenizer.chat_template), *tokenizer.all_special_tokens]
    for roles in (("user", "assistant"), ("system", "user"), ("user", "assistant", "tool")):
        turns = [{"role": role, "content": _PROBE} for role in roles]
        # Templates are third-party code, and raise anything for a role that they lack.
        with suppress(Exception):
            texts.append(tokenizer.apply_chat_template(turns, tokenize=False, add_generation_prompt=True))
    return _PROBE.join(texts)
