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
    own = generation.eos_token_id
    found = {encoder.end_of_turn_token_id, tokenizer.eos_token_id, *(own if isinstance(own, list) else [own])}
    return sorted(token for token in found if token is not None)


def greedy_config(max_tokens: int, ends: Sequence[int]) -> GenerationConfig:
    """How answers are written. What a model's maker recommends for sampling has no part in it."""
    from transformers import GenerationConfig

    return GenerationConfig(
        max_new_tokens=max_tokens,
        do_sample=False,
        temperature=1.0,
        top_p=1.0,
        top_k=50,
        repetition_penalty=1.0,
        eos_token_id=list(ends),
        # Any token will do: a pad is never read, and an answer is cut at its end.
        pad_token_id=ends[0] if ends else 0,
    )


def generate_completions(
    model: Any,
    questions: Sequence[NDArray[np.int32]],
    how: GenerationConfig,
    progress: Callable[[int], None] = lambda _done: None,
) -> list[list[int]]:
    """The model's answer to each question as tokens, without the one that ends it. ``how``: ``greedy_config``."""
    answers: list[list[int]] = [[] for _ in questions]
    for places in _batch_indices(questions, how.max_new_tokens):
        tokens_BT, mask_BT = _left_pad([questions[place] for place in places])
        with torch.inference_mode():
            written = model.generate(
                input_ids=tokens_BT.to(model.device),
                attention_mask=mask_BT.to(model.device),
                generation_config=how,
            )
        for place, row in zip(places, written[:, tokens_BT.shape[1] :].tolist(), strict=True):
            length = next((at for at, token in enumerate(row) if token in how.eos_token_id), len(row))
            answers[place] = row[:length]
        progress(len(places))
    return answers


def _batch_indices(questions: Sequence[NDArray[np.int32]], max_tokens: int) -> Iterator[list[int]]:
    """Places of questions of like length, the longest first: what does not fit shows at once."""
    places: list[int] = []
    longest = 0
    for place in sorted(range(len(questions)), key=lambda place: -len(questions[place])):
        longest = longest or len(questions[place]) + max_tokens
        if places and (len(places) == _BATCH_ROWS or (len(places) + 1) * longest > _BATCH_TOKENS):
            yield places
            places, longest = [], len(questions[place]) + max_tokens
        places.append(place)
    if places:
        yield places


def _left_pad(questions: Sequence[NDArray[np.int32]]) -> tuple[torch.Tensor, torch.Tensor]:
    shape = (len(questions), max(map(len, questions)))
    tokens_BT, mask_BT = np.zeros(shape, dtype=np.int64), np.zeros(shape, dtype=np.int64)
    for row, question in enumerate(questions):
        tokens_BT[row, -len(question) :] = question
        mask_BT[row, -len(question) :] = 1
    return torch.from_numpy(tokens_BT), torch.from_numpy(mask_BT)
