"""Batched greedy generation.

Prompts are padded on the left, so that all completions start at the same position.

Shapes: B batch size, T length of the longest prompt.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch.nn.utils.rnn import pad_sequence
from transformers import GenerationConfig, PreTrainedTokenizerFast, TextStreamer

from tier_local.common.devices import upload
from tier_local.learning.kinds.language.encoding import PAD, Example
from tier_local.learning.models.decoder import ImageEmbedder
from tier_local.learning.training.token_budget import (
    DEFAULT_MICRO_BATCH_TOKENS,
    GENERATION_SCALE,
    TokenBudget,
)

GREEDY_DECODING: Mapping[str, Any] = {
    "do_sample": False,
    "num_beams": 1,
    "num_return_sequences": 1,
    "repetition_penalty": 1.0,
    "no_repeat_ngram_size": 0,
    "min_new_tokens": 0,
}
"""Settings for a `GenerationConfig`. `generate` takes whatever is not set from the base model's."""
_BATCH_ROWS = 64
_LABEL_BIAS = 1000.0
"""Exceeds any difference between logits, and leaves float32 enough digits to compare them."""
_MAX_OFFSET = 200.0


class Completion(str):
    """A generated text. It `is_truncated` if it reached its token limit before the model ended it."""

    is_truncated = False


def build_streamer(tokenizer: PreTrainedTokenizerFast, on_text: Callable[[str], None]) -> TextStreamer:
    """Build a streamer that passes a completion's text to `on_text` in chunks."""

    class CallbackStreamer(TextStreamer):  # type: ignore[misc]
        def on_finalized_text(self, text: str, stream_end: bool = False) -> None:
            on_text(text)

    return CallbackStreamer(tokenizer, skip_prompt=True, skip_special_tokens=True)


def generate_completions(
    model: Any,
    prompts: Sequence[Example],
    max_new_tokens: Sequence[int],
    stop_token_ids: Sequence[int],
    progress: Callable[[int, int], None] = lambda *_: None,
    streamer: TextStreamer | None = None,
    budget: TokenBudget | None = None,
    embed_images: ImageEmbedder | None = None,
) -> list[list[int]]:
    """Complete each prompt greedily, whatever the model's own sampling settings are.

    Args:
        model: A Transformers or PEFT model.
        prompts: The prompts.
        max_new_tokens: The maximum length of each completion.
        stop_token_ids: The tokens that end one.
        progress: Called after each batch with `(prompts done, all prompts)`.
        streamer: Receives the tokens of a single prompt's completion.
        budget: Limits the prompt and completion tokens of a batch. Default: a new default budget.
        embed_images: Needed if a prompt has an image.

    Returns:
        The token ids of each completion, without the stop token, in the order of `prompts`. One that has as
        many as its limit has not stopped by itself.
    """
    # No setting can turn these off, and `generate` would fail without a tokenizer.
    model.generation_config.stop_strings = None
    # Longest first, so that running out of memory shows at once.
    order = sorted(range(len(prompts)), key=lambda index: -prompts[index].length)

    def generate(part: slice) -> list[list[int]]:
        config = GenerationConfig(
            **GREEDY_DECODING,
            max_new_tokens=max(max_new_tokens[index] for index in order[part]),
            temperature=1.0,
            top_p=1.0,
            top_k=50,
            eos_token_id=list(stop_token_ids),
            # Any id works: padding is masked, and completions are cut at their stop token.
            pad_token_id=stop_token_ids[0] if stop_token_ids else 0,
        )
        rows = [torch.tensor(prompts[index].input_ids, dtype=torch.long) for index in order[part]]
        padded_BT = pad_sequence(rows, batch_first=True, padding_value=PAD, padding_side="left")
        images = [image for index in order[part] if (image := prompts[index].image)]
        input_ids_BT = upload(padded_BT, model.device)
        with torch.inference_mode():
            output_ids = model.generate(
                input_ids=input_ids_BT.clamp(min=0),
                attention_mask=(input_ids_BT != PAD).long(),
                generation_config=config,
                streamer=streamer,
                **(embed_images(padded_BT, images) if embed_images and images else {}),
            )
        return list(output_ids[:, input_ids_BT.shape[1] :].tolist())

    completions: list[list[int]] = [[] for _ in prompts]
    budget = budget or TokenBudget(DEFAULT_MICRO_BATCH_TOKENS)
    lengths = [prompts[index].length + max(max_new_tokens) for index in order]
    # A batch goes on until its last row ends, so a long prompt could run past the model's context.
    context = getattr(model.config.get_text_config(), "max_position_embeddings", None) or math.inf
    batch_rows = _BATCH_ROWS if max(lengths, default=0) <= context else 1
    for part, outputs in budget.map(generate, lengths, batch_rows, GENERATION_SCALE):
        for index, row in zip(order[part], outputs, strict=True):
            length = next((at for at, token in enumerate(row) if token in stop_token_ids), len(row))
            completions[index] = row[: min(length, max_new_tokens[index])]
        progress(part.stop, len(prompts))
    return completions


def compute_prefix_offsets(
    labels: Sequence[Sequence[int]], offsets_S: NDArray[np.float64] | None
) -> dict[tuple[int, ...], float]:
    """Return the offset of each prefix of the labels' tokens: the logarithm of its labels' mean odds."""
    odds_S = np.exp(np.zeros(len(labels)) if offsets_S is None else offsets_S.clip(-_MAX_OFFSET, _MAX_OFFSET))
    branches = defaultdict[tuple[int, ...], list[float]](list)
    for tokens, odds in zip(labels, odds_S, strict=True):
        for length in range(1, len(tokens) + 1):
            branches[tuple(tokens[:length])].append(odds)
    return {prefix: float(np.log(np.mean(odds))) for prefix, odds in branches.items()}


def build_label_bias(
    labels: Sequence[Sequence[int]], offsets_S: NDArray[np.float64] | None = None
) -> list[list[Any]]:
    """Return a `sequence_bias` for Transformers' `generate`, under which greedy decoding writes a label.

    Wherever labels branch, the model's own logits choose among them.

    Args:
        labels: The token ids of each label. None may be a prefix of another.
        offsets_S: A site's offset for each label's logit. Labels that share a token give it their mean odds.
    """
    offsets = compute_prefix_offsets(labels, offsets_S)
    biases: dict[tuple[int, ...], float] = {}
    for prefix in sorted(offsets, key=len):
        # Going on with a label must beat starting another. `generate` adds the biases of all suffixes.
        total = _LABEL_BIAS * len(prefix) + offsets[prefix]
        biases[prefix] = total - sum(biases.get(prefix[start:], 0.0) for start in range(1, len(prefix)))
    return [[list(prefix), bias] for prefix, bias in biases.items()]
