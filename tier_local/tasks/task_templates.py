"""Drafts for task templates, which are built from a base model without any data."""

import json
import tomllib
from pathlib import Path

from contracts.task.data import ChatData
from tier_local.data.records import Message, Record
from tier_local.errors import InvalidInputError
from tier_local.kinds.language.encoding import Encoder
from tier_local.models import model_cache as models
from tier_local.models.model_size import count_parameters, get_context_length, select_preset
from tier_local.models.tokenizer import load_tokenizer
from tier_local.tasks.check import UNLIMITED_TOKENS
from tier_local.tasks.drafts import render_draft

_DEFAULT_TOKENS = 1024
_DEFAULT_RECORDS = 400
"""Assumed per hospital. An admin who knows better changes the steps when drafting a task."""
_PROBE = Record((Message(role="user", content="Why?"), Message(role="assistant", content="So.")), 0)


def build_template_draft(model: str, model_cache: Path, rank: int, max_tokens: int | None) -> bytes:
    """Return a draft task spec for LoRA chat training, as JSON, with defaults for the model's size.

    Adds the model to the cache if needed, which may download it from the Hugging Face Hub.

    Args:
        model: `hub:NAME`, `package:NAME`, `folder:NAME`, or the path of a model folder.
        model_cache: The model cache folder.
        rank: The LoRA rank. Alpha is set to twice this.
        max_tokens: Maximum sequence length. None means 1,024, or the model's context length if shorter.

    Raises:
        InvalidInputError: The model cannot be fetched or read.
    """
    source, folder = models.obtain(model, model_cache)
    data = ChatData(kind="chat", max_tokens=UNLIMITED_TOKENS)
    try:
        Encoder(load_tokenizer(folder), data).encode([_PROBE])
    except InvalidInputError:
        data = data.model_copy(update={"template": "plain"})
    if max_tokens is None:
        max_tokens = min(_DEFAULT_TOKENS, get_context_length(folder) or _DEFAULT_TOKENS)
    draft = tomllib.loads(
        render_draft(
            source, data, count_parameters(folder), max(max_tokens, 1), fitting=1.0, records=_DEFAULT_RECORDS
        )
    )
    # The rate for classification. The hub lowers it when it drafts a chat task.
    draft["training"]["learning_rate"] = select_preset(count_parameters(folder)).learning_rate
    draft["name"] = "template"
    draft["adapter"] |= {"rank": rank, "alpha": 2 * rank}
    return json.dumps(draft).encode()
