"""Answers that a model writes itself, the likeliest token at each place (greedy), many at a time.

Rows are padded on the left, so that all answers begin at the same place.

Shapes: B questions of a batch, T tokens of the longest.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from numpy.typing import NDArray

if TYPE_CHECKING:
    from transformers import GenerationConfig, PreTrainedTokenizerFast

    from tier_local.training.encoding import Encoder

_BATCH_TOKENS = 16_384
"""Of questions and answers; what is kept of them takes 4 GB with a model of 7 billion parameters."""
_BATCH_ROWS = 64


def get_stop_token_ids(
    tokenizer: PreTrainedTokenizerFast, encoder: Encoder, generation: GenerationConfig
) -> list[int]:
    """The tokens after which an answer is over: the template's, the tokenizer's and the model's own."""
    configured = generation.eos_token_id
    found = {
        encoder.end_of_turn_token_id,
        tokenizer.eos_token_id,
        *(configured if isinstance(configured, list) else [configured]),
    }
    return sorted(token for token in found if token is not None)


def greedy_config(max_new_tokens: int, stop_token_ids: Sequence[int]) -> GenerationConfig:
    """How answers are written. What a model's maker recommends for sampling has no part in it."""
    from transformers import GenerationConfig

    return GenerationConfig(
        max_new_tokens=max_new_tokens,
        do_sample=False,
        temperature=1.0,
        top_p=1.0,
        top_k=50,
        repetition_penalty=1.0,
        eos_token_id=list(stop_token_ids),
        # Any token will do: a pad is never read, and an answer is cut at its end.
        pad_token_id=stop_token_ids[0] if stop_token_ids else 0,
    )


def generate_completions(
    model: Any,
    prompts: Sequence[NDArray[np.int32]],
    config: GenerationConfig,
    progress: Callable[[int], None] = lambda _done: None,
) -> list[list[int]]:
    """The model's answer to each question as tokens, without the one that ends it. ``config``: ``greedy_config``."""
    completions: list[list[int]] = [[] for _ in prompts]
    for indices in _batch_indices(prompts, config.max_new_tokens):
        input_ids_BT, mask_BT = _left_pad([prompts[index] for index in indices])
        with torch.inference_mode():
            output_ids = model.generate(
                input_ids=input_ids_BT.to(model.device),
                attention_mask=mask_BT.to(model.device),
                generation_config=config,
            )
        for index, row in zip(indices, output_ids[:, input_ids_BT.shape[1] :].tolist(), strict=True):
            length = next((at for at, token in enumerate(row) if token in config.eos_token_id), len(row))
            completions[index] = row[:length]
        progress(len(indices))
    return completions


def _batch_indices(prompts: Sequence[NDArray[np.int32]], max_new_tokens: int) -> Iterator[list[int]]:
    """Places of questions of like length, the longest first: what does not fit shows at once."""
    indices: list[int] = []
    longest = 0
    for index in sorted(range(len(prompts)), key=lambda index: -len(prompts[index])):
        longest = longest or len(prompts[index]) + max_new_tokens
        if indices and (len(indices) == _BATCH_ROWS or (len(indices) + 1) * longest > _BATCH_TOKENS):
            yield indices
            indices, longest = [], len(prompts[index]) + max_new_tokens
        indices.append(index)
    if indices:
        yield indices


def _left_pad(prompts: Sequence[NDArray[np.int32]]) -> tuple[torch.Tensor, torch.Tensor]:
    shape = (len(prompts), max(map(len, prompts)))
    input_ids_BT, mask_BT = np.zeros(shape, dtype=np.int64), np.zeros(shape, dtype=np.int64)
    for row, prompt in enumerate(prompts):
        input_ids_BT[row, -len(prompt) :] = prompt
        mask_BT[row, -len(prompt) :] = 1
    return torch.from_numpy(input_ids_BT), torch.from_numpy(mask_BT)
