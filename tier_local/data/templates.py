"""A draft without data: what ``collegium models offer`` makes of a base model alone."""

import json
import tomllib
from pathlib import Path

from contracts.task.data import ChatData
from tier_local.data.check import ANY_LENGTH_TOKENS
from tier_local.data.drafts import draft_text
from tier_local.data.sizes import parameters_of, positions_of
from tier_local.errors import BadInput
from tier_local.training import model_cache as models
from tier_local.training.encoding import Encoder, load_tokenizer
from tier_local.training.records import Message, Record

_DEFAULT_TOKENS = 1024
_PROBE = Record((Message(role="user", content="Why?"), Message(role="assistant", content="So.")), 0)


def template_draft(model: str, model_cache: Path, rank: int, max_tokens: int | None) -> bytes:
    """A draft in JSON, with the values that ``collegium task draft`` gives a model of this size.

    Raises:
        BadInput: the model cannot be had, or cannot be read.
    """
    source = models.named(model, model_cache)
    take = models.add if source.kind == "hub" else models.digest_from
    folder = models.folder_of(take(source, model_cache), model_cache)
    data = ChatData(kind="chat", max_tokens=ANY_LENGTH_TOKENS)
    try:
        Encoder(load_tokenizer(folder), data).encode([_PROBE])
    except BadInput:
        data = data.model_copy(update={"template": "plain"})
    if max_tokens is None:
        max_tokens = min(_DEFAULT_TOKENS, positions_of(folder) or _DEFAULT_TOKENS)
    draft = tomllib.loads(draft_text(source, data, parameters_of(folder), max(max_tokens, 1), fitting=1.0))
    draft["name"] = "template"
    draft["adapter"] |= {"rank": rank, "alpha": 2 * rank}
    return json.dumps(draft).encode()
