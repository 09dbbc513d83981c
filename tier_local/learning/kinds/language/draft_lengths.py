"""The lengths of a causal language model's draft: a generous limit, and what its sample lets it expect."""

from collections import Counter
from dataclasses import dataclass
from typing import Literal

import numpy as np
from pydantic import PositiveInt

from contracts.spec_model import SpecModel
from contracts.task.data import LanguageData, TextData
from tier_local.common.errors import InvalidInputError
from tier_local.learning.kinds.base import DraftRequest, Inspection
from tier_local.learning.kinds.features import fit_max_tokens
from tier_local.learning.kinds.language.encoding import Encoder, Example
from tier_local.learning.kinds.language.windows import plan_windows

_MAX_COMPLETION_TOKENS = 1024
"""Completion tokens that a draft leaves room for. Memory grows with length; the rest gets more windows."""
_ROOM_TOKENS, _FROZEN_A_ROOM_TOKENS = 2048, 4096
"""With a frozen A, only the last block keeps activations, so a long record needs little memory."""
_VIRTUAL_TOKENS = 64
"""Of a short context, a draft leaves these free, so that its adapter can be changed to prompt tuning."""
MIN_COVERAGE = 0.9
_LONG_TAIL_FACTOR = 4
"""Further room for a classifier if many texts are longer, but too few for a draft to show their length."""


class LengthOptions(SpecModel):
    """The keys of `data` that the user can choose with `--option`."""

    max_tokens: PositiveInt | None = None
    too_long: Literal["skip", "cut", "split"] | None = None


@dataclass(frozen=True)
class TokenizedSample:
    """Tokenized records from all over a dataset.

    Attributes:
        encoder: Has the task's `data` section, without a token limit.
        examples: The records, at their full length.
        lengths: For each patient, the tokens of the longest record and of its prompt.
        added_tokens: The tokenizer's added tokens that enough patients' records contain.
        inspections: The facts about each example.
        rejected: The number of records that were found unusable, by reason.
    """

    encoder: Encoder
    examples: list[Example]
    lengths: list[tuple[int, int]]
    added_tokens: set[int]
    inspections: list[Inspection]
    rejected: Counter[str]

    def mostly_fits(self, max_tokens: int) -> bool:
        """Return whether nearly all patients have no longer record."""
        return bool(np.mean([tokens <= max_tokens for tokens, _ in self.lengths]) >= MIN_COVERAGE)


def fit_length(
    request: DraftRequest,
    options: LengthOptions,
    sample: TokenizedSample,
    context_length: int | None,
    earlier: LanguageData | None,
) -> dict[str, object]:
    """Choose `max_tokens` and `too_long`, and report longer records. Only the user chooses to cut them.

    The `earlier` task's choices stay, unless they would leave many of the sample's records out.
    """
    is_classifier, too_long = bool(sample.encoder.data.labels), options.too_long
    if is_classifier and too_long == "split":
        raise InvalidInputError("a classifier has no windows; set too_long to cut or skip")
    expected = options.max_tokens or request.max_tokens or _suggest_expected_tokens(sample)
    kept_tokens = None
    if (
        earlier is not None
        and earlier.kind == sample.encoder.data.kind
        and (earlier.too_long != "skip" or sample.mostly_fits(options.max_tokens or earlier.max_tokens))
    ):
        kept_tokens, too_long = earlier.max_tokens, too_long or earlier.too_long
    wanted = (
        options.max_tokens
        or request.max_tokens
        or kept_tokens
        or max(expected, _choose_room(request, sample, context_length))
    )
    max_tokens = min(wanted, context_length or wanted)
    are_many = not sample.mostly_fits(max_tokens)
    if are_many and not is_classifier:
        too_long = too_long or "split"
    elif are_many and request.max_tokens:
        # FLockit's `cutoff_len` asks for it.
        too_long = too_long or "cut"

    long = [each for each in sample.examples if sample.encoder.count_tokens(each) > max_tokens]
    found = f"{len(long)} of {len(sample.examples)} sampled records do not fit into {max_tokens} tokens"
    remedy = (
        "use a model with a longer context"
        if max_tokens == context_length
        else "pass a higher --option max_tokens=N"
    )
    if too_long is None and are_many:
        raise InvalidInputError(
            f"{found}. To read them whole, {remedy}. Or pass --option too_long=cut to truncate them, or "
            "--option too_long=skip to leave them out"
        )
    if not is_classifier and too_long in (None, "split"):
        skipped = sum(not plan_windows(each.loss_mask, max_tokens) for each in long)
        effect = f"{len(long) - skipped} are split into windows and {skipped} skipped"
        if skipped:
            effect += f", because their prompts leave no room. To keep them, shorten the prompts or {remedy}"
        if skipped or are_many:
            request.warn(f"{found}; {effect}")
    elif long:
        effect = "truncated" if too_long == "cut" else "skipped"
        request.warn(f"{found}; they are {effect} (data.too_long). To read them whole, {remedy}")
    return {
        "max_tokens": max_tokens,
        "expected_tokens": expected if expected < max_tokens else None,
        "too_long": too_long,
    }


def _choose_room(request: DraftRequest, sample: TokenizedSample, context_length: int | None) -> int:
    """Return the least `max_tokens`. The hospitals' records may be far longer than the sample's."""
    if isinstance(sample.encoder.data, TextData):
        # Windows lose nothing of a longer note.
        room = _MAX_COMPLETION_TOKENS
    else:
        room = _FROZEN_A_ROOM_TOKENS if request.freeze_a else _ROOM_TOKENS
    return min(room, context_length - _VIRTUAL_TOKENS) if context_length else room


def _suggest_expected_tokens(sample: TokenizedSample) -> int:
    rounded = fit_max_tokens(
        [min(tokens, prompt + _MAX_COMPLETION_TOKENS) for tokens, prompt in sample.lengths]
    )
    has_long_tail = sample.encoder.data.labels and not sample.mostly_fits(rounded)
    return _LONG_TAIL_FACTOR * rounded if has_long_tail else rounded
