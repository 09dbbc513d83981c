"""A smoke test that runs when a base model is added to the cache.

It finds problems that the config does not show: unloadable weights, a tokenizer from another model, and
non-causal attention. A bidirectional model such as BERT would see its targets and report a misleadingly low
loss.

Shapes: T sequence length, H hidden size, V vocabulary size.
"""

from pathlib import Path

import torch
from jinja2 import TemplateError
from safetensors import SafetensorError
from torch import Tensor
from transformers import PreTrainedModel, PreTrainedTokenizerFast

from tier_local.common.errors import InnerRoundError, InvalidInputError, summarize_error
from tier_local.learning.models.blocks import get_blocks
from tier_local.learning.models.decoder import ARCHITECTURE_ERRORS, LanguageModel
from tier_local.learning.models.language_model import load_model_as_stored
from tier_local.learning.models.tokenizer import get_control_tokens, load_tokenizer

_LOAD_ERRORS = (*ARCHITECTURE_ERRORS, ImportError, OSError, SafetensorError)
_TEXT = "Does tea help against a cold?"
_RELATIVE_TOLERANCE = 0.05
"""Allowed relative error of the logits, enough for rounding in 16 bits."""


def validate_model(folder: Path) -> None:
    """Check that the model in `folder` can be trained, by running it on one sentence.

    Raises:
        InvalidInputError: The model does not load, does not match its tokenizer, is not causal, or cannot be
            split before its LM head.
    """
    tokenizer = load_tokenizer(folder)
    try:
        model = load_model_as_stored(folder)
        _require_matching_vocabulary(model, tokenizer)
        get_blocks(model)
        tokens_1T = torch.tensor([tokenizer(_TEXT, add_special_tokens=False).input_ids])
        language_model = LanguageModel(model)
        _require_causal(model, language_model, tokens_1T)
        _require_separable_head(model, language_model, tokens_1T)
    except InnerRoundError as error:
        raise InvalidInputError(str(error)) from error
    except _LOAD_ERRORS as error:
        raise InvalidInputError(f"transformers cannot use the model: {summarize_error(error)}") from error


def _require_matching_vocabulary(model: PreTrainedModel, tokenizer: PreTrainedTokenizerFast) -> None:
    """Check that all tokens have embeddings, except control tokens that the template never emits."""
    control = set(get_control_tokens(tokenizer))
    used_ids = {token for name, token in tokenizer.get_vocab().items() if name not in control}
    if tokenizer.chat_template is not None:
        probe = [{"role": "user", "content": "x"}, {"role": "assistant", "content": "x"}]
        try:
            used_ids |= set(tokenizer.apply_chat_template(probe, return_dict=False))
        except TemplateError as error:
            raise InvalidInputError(f"the model's chat template is invalid: {error}") from error
    vocab_size = len(model.get_input_embeddings().weight)
    if max(used_ids) >= vocab_size:
        raise InvalidInputError(
            f"the tokenizer does not match the model: it emits token id {max(used_ids)}, but the model has "
            f"{vocab_size} embeddings"
        )


def _require_causal(model: PreTrainedModel, language_model: LanguageModel, tokens_1T: Tensor) -> None:
    """Check that the gradient of earlier positions with respect to the last token is exactly zero."""
    seen: list[Tensor] = []
    with model.get_input_embeddings().register_forward_hook(
        lambda _embeddings, _tokens, output: seen.append(output.requires_grad_())
    ):
        hidden_1TH = language_model.hidden_states(tokens_1T)
    if not hidden_1TH.isfinite().all():
        raise InvalidInputError("the model's weights are broken: its output contains NaN or infinity")
    # Weighted, because the plain sum of a normalized state is constant.
    weights_H = torch.linspace(-1, 1, hidden_1TH.shape[-1], dtype=hidden_1TH.dtype)
    (hidden_1TH[:, :-1] * weights_H).sum().backward()  # type: ignore[no-untyped-call]
    gradient_1TH = seen[0].grad
    if gradient_1TH is None or gradient_1TH[:, -1].any():
        raise InvalidInputError(
            f"this {model.config.model_type} model attends to later tokens and would see its targets; use a "
            "causal language model"
        )


def _require_separable_head(model: PreTrainedModel, language_model: LanguageModel, tokens_1T: Tensor) -> None:
    with torch.no_grad():
        full_TV = model(input_ids=tokens_1T, use_cache=False).logits[0]
        split_TV = language_model.logits(language_model.hidden_states(tokens_1T)[0])
    if (split_TV - full_TV).float().norm() > _RELATIVE_TOLERANCE * full_TV.float().norm():
        raise InvalidInputError(
            f"cannot run the LM head of this {model.config.model_type} model separately from its decoder; "
            "use another model"
        )
