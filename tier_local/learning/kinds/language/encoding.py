"""Tokenization of records: chat templates, loss masks and batch collation.

The loss mask covers what the template adds after the generation prompt: the completion and its end-of-turn
token. The model is therefore prompted the same way in training and in inference. Some templates render a turn
differently once another follows; such a turn is learnt as it appears in the conversation's history.

Record text never produces control tokens. Where a note contains `<|im_end|>`, for example, the string is
split and its two parts are tokenized separately. Text that only the tokenizer's normalizer turns into a
control token is refused.

Batches are padded on the right. Attention is causal, so padding never affects a real token and no attention
mask is needed.

Shapes: B batch size, T sequence length.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import chain, compress, count, pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from contracts.task.data import (
    ChoicesData,
    Data,
    LanguageData,
    TextData,
    require_language_data,
    uses_reasoning,
)
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import MAX_RECORD_BYTES, Message, Record
from tier_local.learning.kinds.base import Inspection, RecordEncoder
from tier_local.learning.kinds.language.chat_templates import (
    get_chat_template,
    has_reasoning_markup,
    split_reasoning,
)
from tier_local.learning.kinds.language.vision import ImageProcessor
from tier_local.learning.kinds.language.windows import plan_windows
from tier_local.learning.models.tokenizer import get_control_tokens
from tier_local.learning.training.token_budget import TokenBudget

if TYPE_CHECKING:
    from transformers import GenerationConfig, PreTrainedTokenizerFast

PAD = -1
"""Padding value. It is not a valid token id, so that packing can skip these positions."""
_SPLIT_MARKER = "\ufdd0"
"""Marks where text is split for tokenization. A Unicode noncharacter, reserved for internal use."""
_DATE = "2026-01-01"
_FIXED_DATE = f"{{% macro strftime_now(format) %}}{_DATE}{{% endmacro %}}{{% set date_string = '{_DATE}' %}}"
"""Pins the date that some templates insert, so that sites and exports render the same text on every day."""
_PLACEHOLDER = "\ufdd1"
"""Stands for a completion, to find where the template puts it."""
_PROBE = "x"
_IGNORE_INDEX = -100
_MAX_TEXT_CHARACTERS = 2 * MAX_RECORD_BYTES
"""A tokenizer that runs out of memory aborts the process, so a template must not inflate a record."""


@dataclass(frozen=True, eq=False)
class Example:
    """One tokenized record.

    Attributes:
        input_ids: Token ids, int32 `(T,)`.
        loss_mask: True for the tokens that count towards the loss, bool `(T,)`. All False in a classification
            task, where the example holds only the prompt.
        stratum: Index of the record's stratum, which in a classification task is its label.
        label_offsets: A site's offset for each label's logit.
        logit_scale: The factor on the labels' logits before those are added.
        image: The stored image for which `input_ids` has tokens.
    """

    input_ids: NDArray[np.int32]
    loss_mask: NDArray[np.bool_]
    stratum: int
    label_offsets: NDArray[np.float64] | None = None
    logit_scale: float = 1.0
    image: str | None = None

    @classmethod
    def from_prompt(cls, input_ids: NDArray[np.int32], stratum: int = 0, image: str | None = None) -> Example:
        """Return an example without a completion."""
        return cls(input_ids, np.zeros(len(input_ids), dtype=np.bool_), stratum, image=image)

    @property
    def length(self) -> int:
        """The number of tokens."""
        return len(self.input_ids)

    def split_last_turn(self) -> tuple[Example, NDArray[np.int32]]:
        """Return the prompt of the last completion, and the token ids of that completion."""
        *_, start, stop = np.flatnonzero(np.diff(self.loss_mask, prepend=False, append=False))
        return Example.from_prompt(self.input_ids[:start], image=self.image), self.input_ids[start:stop]

    def to_bytes(self) -> bytes:
        """Serialize the example with a length prefix, for hashing a dataset."""
        header = f"{len(self.input_ids)} {self.stratum}\n".encode()
        return header + self.input_ids.tobytes() + self.loss_mask.tobytes() + (self.image or "").encode()

    def to_json(self) -> dict[str, object]:
        """Return `input_ids` with Transformers' `labels`, or in a classification task with `label`."""
        if not self.loss_mask.any():
            return {"input_ids": self.input_ids.tolist(), "label": self.stratum}
        labels = np.where(self.loss_mask, self.input_ids, _IGNORE_INDEX)
        return {"input_ids": self.input_ids.tolist(), "labels": labels.tolist()}


@dataclass(frozen=True, eq=False)
class Batch:
    """Right-padded examples for one forward pass.

    Attributes:
        input_ids: Token ids, padded with `PAD`, int64 `(B, T)`.
        loss_mask: True for the tokens that count towards the loss, bool `(B, T)`.
        last_positions: Position of each row's last real token, int64 `(B,)`.
        strata: Stratum index of each row, int64 `(B,)`.
        images: The images of the rows that have one.
    """

    input_ids: NDArray[np.int64]
    loss_mask: NDArray[np.bool_]
    last_positions: NDArray[np.int64]
    strata: NDArray[np.int64]
    images: tuple[str, ...]

    @classmethod
    def collate(cls, examples: Sequence[Example]) -> Batch:
        """Pad the examples to the length of the longest, and stack them."""
        lengths = [len(example.input_ids) for example in examples]
        input_ids_BT = np.full((len(examples), max(lengths)), PAD, dtype=np.int64)
        loss_mask_BT = np.zeros(input_ids_BT.shape, dtype=np.bool_)
        for row, example in enumerate(examples):
            input_ids_BT[row, : len(example.input_ids)] = example.input_ids
            loss_mask_BT[row, : len(example.input_ids)] = example.loss_mask
        return cls(
            input_ids=input_ids_BT,
            loss_mask=loss_mask_BT,
            last_positions=np.array(lengths, dtype=np.int64) - 1,
            strata=np.array([example.stratum for example in examples], dtype=np.int64),
            images=tuple(example.image for example in examples if example.image),
        )


class Encoder(RecordEncoder[Example]):
    """Tokenizer for the records of one task; applies the chat template and builds loss masks.

    Args:
        tokenizer: The base model's tokenizer.
        data: The `data` section of the task spec.
        images: The base model's processor, if the task reads images.

    Raises:
        InvalidInputError: The template or tokenizer cannot represent the task's prompts, labels or
            completions.
    """

    data: LanguageData

    def __init__(
        self, tokenizer: PreTrainedTokenizerFast, data: Data, images: ImageProcessor | None = None
    ) -> None:
        data = require_language_data(data)
        self.tokenizer, self.data, self.images = tokenizer, data, images
        self.synthetic_image = images.probe if images else None
        self.chat_template = (
            _FIXED_DATE
            + get_chat_template(
                tokenizer,
                images.chat_template if images else None,
                reasoning=uses_reasoning(data),
                is_classifier=bool(data.labels),
            )
            if data.template == "model"
            else None
        )
        """The Jinja template that renders a conversation; None if messages are joined as plain text."""
        self.message_end = "" if data.template == "raw" else "\n"
        """Without a template, this follows each message."""
        control = [*get_control_tokens(tokenizer), *([images.placeholder] if images else ())]
        self._control = re.compile("|".join(map(re.escape, control)) or r"(?!)")
        # Any rare character can become the unknown token, which is harmless unless it also ends a turn.
        unknown = {tokenizer.unk_token} - {tokenizer.eos_token}
        self._control_names = {
            token_id: str(token).strip()
            for token_id, token in tokenizer.added_tokens_decoder.items()
            if self._control.fullmatch(str(token)) and str(token) not in unknown
        }
        first = tokenizer("").input_ids[:1]
        self._bos_prefix = first if first == [tokenizer.bos_token_id] else []
        if self._render([_message("user", "x")]) == self._render([_message("user", "y")]):
            raise InvalidInputError(
                'the base model\'s chat template drops message content; set data.template to "plain"'
            )
        self.label_token_ids: tuple[tuple[int, ...], ...] = ()
        """Token ids of each label in a classification task; empty in a chat task."""
        if isinstance(data, ChoicesData):
            self.label_token_ids = self._encode_labels(data)
        elif self.end_of_turn_token_id is None:
            raise InvalidInputError(
                "the base model has no end-of-turn token, so it would never stop generating; set eos_token "
                "in its tokenizer_config.json, and add the model under a new name"
            )
        if images:
            self._require_same_as_processor(images)

    @classmethod
    def load(cls, tokenizer: PreTrainedTokenizerFast, data: Data, model_folder: Path) -> Encoder:
        """Return a task's encoder, with the processor in `model_folder` if the task reads images."""
        return cls(tokenizer, data, ImageProcessor(model_folder, data.image) if data.image else None)

    def encode_record(self, record: Record) -> tuple[Example, int] | None:
        """Tokenize a record, and apply the task's `too_long`."""
        example = self.truncate(record, full := self.encode_untruncated(record))
        if example is None:
            return None
        if not (example.length if self.label_token_ids else example.loss_mask[1:].any()):
            # It would have no loss, and so shift those of the other examples in its batch.
            raise InvalidInputError("the base model's chat template or tokenizer drops the record's text")
        return example, int(full.loss_mask.sum())

    def build_synthetic_example(self, stratum: int) -> Example:
        """Return an example of the usual greatest length: any image, and then one repeated token."""
        length = max(1, self.data.planned_tokens - max(map(len, self.label_token_ids), default=0))
        input_ids, start = np.full(length, self._tokenize(_PROBE)[0][-1], dtype=np.int32), 1
        if self.images:
            start = len(tokens := self._tokenize(self.images.expansion)[0])
            if start >= length:
                key = "max_tokens" if self.data.planned_tokens == self.data.max_tokens else "expected_tokens"
                raise InvalidInputError(f"data/{key}: an image alone takes {start} tokens; raise it")
            input_ids[:start] = tokens
        loss_mask = (np.arange(length) >= start) & (not self.label_token_ids)
        return Example(input_ids, loss_mask, stratum, image=self.synthetic_image)

    def encode_prompt(self, messages: Sequence[Message], image: str | None = None) -> NDArray[np.int32]:
        """Tokenize `messages` followed by the generation prompt; return int32 ids of shape `(T,)`.

        In a classification task only the last message is used, as the `{text}` of the task's prompt.
        """
        if isinstance(self.data, ChoicesData):
            text = self._render_prompt(self.data, messages[-1].content, image)
        elif isinstance(self.data, TextData):
            text = self._escape(messages[-1].content)
        else:
            text = self._render(self._prepare_chat(messages, image), add_generation_prompt=True)
        return self._tokenize(text)[0]

    @property
    def end_of_turn_token_id(self) -> int | None:
        """Id of the token that ends an assistant turn, or None if there is none."""
        text = self._append_eos(self._render([_message("user", _PROBE), _message("assistant", _PROBE)]))
        last = int(self._tokenize(text[: self._end_of_turn(text)])[0][-1])
        return last if last in self.tokenizer.added_tokens_decoder else None

    def list_stop_tokens(self, generation: GenerationConfig) -> list[int]:
        """Return the sorted ids that end a completion in the template, the tokenizer or a model's config."""
        configured = generation.eos_token_id
        found = {self.end_of_turn_token_id, self.tokenizer.eos_token_id}
        found.update(configured if isinstance(configured, list) else [configured])
        return sorted(token for token in found if token is not None)

    def encode_untruncated(self, record: Record) -> Example:
        """Tokenize all of a record. Raises `InvalidInputError` if the template rejects it."""
        if self.images and record.image:
            # Otherwise an unusable image would fail a whole batch.
            self.images.load(record.image)
        if isinstance(self.data, ChoicesData):
            prompt = self.encode_prompt(record.messages, record.image)
            return Example.from_prompt(prompt, record.stratum, record.image)
        if isinstance(self.data, TextData):
            tokens = self._tokenize(self._append_eos(self._escape(record.messages[0].content)))[0]
            if len(tokens) < 2:
                raise InvalidInputError("the record has no text")
            return Example(tokens, np.arange(len(tokens)) > 0, record.stratum)
        return self._encode_chat(record)

    def inspect(self, record: Record, full: Example) -> Inspection:
        """Compare the result of `encode_untruncated` with `max_tokens`, and with the stock tokenizer."""
        is_skipped = self.truncate(record, full) is None
        texts = (text for message in record.messages for text in self._prepare_message(message).values())
        found = (self._control.search(text.replace(_SPLIT_MARKER, "")) for text in texts)
        changes = self._template_changes
        has_system = self.data.system or record.messages[0].role == "system"
        if has_system and self.chat_template and not self._has_system_role:
            changes += ("it puts the system message into the first prompt",)
        tokens, is_cut = self.count_tokens(full), self.data.too_long == "cut"
        return Inspection(
            tokens=tokens,
            cut_share=max(0, 1 - self.data.max_tokens / tokens) if is_cut else 0,
            is_skipped=is_skipped,
            is_split=not is_skipped and self.needs_windows(full),
            control_token=next((each[0] for each in found if each), None),
            differs_from_stock=self._differs_from_stock(record, full),
            template_changes=changes,
        )

    def decode_completion(self, tokens: Sequence[int]) -> str:
        """Return a completion's text, without a header that the model writes, such as gpt-oss's channel."""
        header, tokens = self._response_header, list(tokens)
        ends = (end for end in range(len(tokens), 0, -1) if tokens[max(0, end - len(header)) : end] == header)
        start = next(ends, 0) if header else 0
        return str(self.tokenizer.decode(tokens[start:], skip_special_tokens=True)).strip()

    def count_tokens(self, example: Example) -> int:
        """Return the length that `max_tokens` limits: the example's, plus that of the longest label."""
        return example.length + max(map(len, self.label_token_ids), default=0)

    def truncate(self, record: Record, full: Example) -> Example | None:
        """Fit the result of `encode_untruncated` into `max_tokens`; None if the record must be skipped.

        A record that will be `split` stays whole, so that it is sampled, weighted and clipped as one.
        """
        limit = self.data.max_tokens
        if self.count_tokens(full) <= limit:
            return full
        if self.data.too_long == "skip":
            return None
        if self.data.too_long == "split":
            return full if plan_windows(full.loss_mask, limit) else None
        if not isinstance(self.data, ChoicesData):
            # Copies, because a view would keep all tokens in memory.
            cut = replace(
                full, input_ids=full.input_ids[:limit].copy(), loss_mask=full.loss_mask[:limit].copy()
            )
            return cut if cut.loss_mask.any() else None
        data, text = self.data, record.messages[-1].content

        def shorten(characters: int) -> Example:
            prompt = self._render_prompt(data, text[:characters], record.image)
            return Example.from_prompt(self._tokenize(prompt)[0], record.stratum, record.image)

        # Characters do not map to tokens one to one, so bisect for the longest prefix that fits.
        characters = bisect_right(range(len(text)), limit, key=lambda n: self.count_tokens(shorten(n))) - 1
        return shorten(characters) if characters > 0 else None

    def split(self, example: Example) -> list[Example]:
        """Return an example's windows, which share its targets among them; itself if it needs none."""
        if not self.needs_windows(example):
            return [example]
        return [
            Example(
                example.input_ids[window.positions],
                example.loss_mask[window.positions] & (window.positions >= window.start),
                example.stratum,
                image=example.image,
            )
            for window in plan_windows(example.loss_mask, self.data.max_tokens)
        ]

    def needs_windows(self, example: Example) -> bool:
        """Return whether an example must be `split` before the model sees it."""
        return self.data.too_long == "split" and example.length > self.data.max_tokens

    @cached_property
    def _response_header(self) -> list[int]:
        """The tokens between the generation prompt and a response, if any of them is a control token."""
        turns = [_message("user", _PROBE), _message("assistant", _PLACEHOLDER)]
        prompt, before = self._render(turns[:1], True), self._render(turns).partition(_PLACEHOLDER)[0]
        header = before[len(prompt) :] if before.startswith(prompt) else ""
        tokens: list[int] = self.tokenizer.encode(header, add_special_tokens=False)
        return tokens if self._control.search(header) else []

    @cached_property
    def _template_changes(self) -> tuple[str, ...]:
        """The adjustments by which `chat_template` renders an exchange differently from the base model's."""
        if self.chat_template is None:
            is_replaced = self.tokenizer.chat_template and not isinstance(self.data, TextData)
            return ("it is plain text, without roles or control tokens",) if is_replaced else ()
        turns = [_message("user", _PROBE), _message("assistant", _PROBE)]

        def render(template: str, **variables: bool) -> list[str]:
            options: dict[str, Any] = {"chat_template": template, **variables}
            return [self._render(turns[:1], True, **options), self._render(turns, **options)]

        stock = self.images.chat_template if self.images else self.tokenizer.get_chat_template()
        reasoning = uses_reasoning(self.data)
        # Each rendering has one adjustment more than the one before.
        rendered = {
            "": render(stock),
            f"its date is always {_DATE}": render(_FIXED_DATE + stock),
            f"thinking is always {'on' if reasoning else 'off'}": render(
                _FIXED_DATE + stock, enable_thinking=reasoning
            ),
            "its prompt ends where the response begins": render(self.chat_template),
        }
        changes = [change for last, change in pairwise(rendered) if rendered[last] != rendered[change]]
        if self._bos_prefix and not rendered[""][0].startswith(self.tokenizer.bos_token):
            changes.append("it starts with the tokenizer's BOS token")
        return tuple(changes)

    @cached_property
    def _has_system_role(self) -> bool:
        turns = [_message("system", _PROBE), _message("user", _PROBE)]
        try:
            self.tokenizer.apply_chat_template(turns, chat_template=self.chat_template, tokenize=False)
        except Exception:
            # As in `_render`, which then merges the two.
            return False
        return True

    def _differs_from_stock(self, record: Record, full: Example) -> bool:
        """Tokenize the whole record at once and without escaping, as other tools do, and compare."""
        trained = full.input_ids.tolist()
        if isinstance(data := self.data, TextData):
            text = record.messages[0].content
        elif isinstance(data, ChoicesData):
            trained += self.label_token_ids[record.stratum]
            messages = self._prompt_messages(data, record.messages[-1].content, record.image)
            text = self._render([*messages, _message("assistant", data.completions[record.stratum])])
        else:
            text = self._render(self._prepare_chat(record.messages, record.image))
        text = self._append_eos(text).replace(_SPLIT_MARKER, "")
        stock: list[int] = self.tokenizer(text, add_special_tokens=False, verbose=False).input_ids
        if stock[:1] != self._bos_prefix:
            stock = self._bos_prefix + stock
        is_altered = any(
            each in turn.content for turn in record.messages for each in (_SPLIT_MARKER, _PLACEHOLDER)
        )
        # A classifier does not learn what follows its label.
        return is_altered or trained != (stock[: len(trained)] if data.labels else stock)

    def _require_same_as_processor(self, images: ImageProcessor) -> None:
        """Compare a prompt's tokens with those from the processor's own `apply_chat_template`."""
        message = _message("user", _PROBE) | {"image": images.load(images.probe)}
        rendered = self._render([_message("user", _PROBE) | {"image": images.probe}], True)
        stock = images.stock.apply_chat_template(
            [_to_parts(message)], chat_template=self.chat_template, add_generation_prompt=True, tokenize=True
        )
        if images.expansion not in rendered or [self._tokenize(rendered)[0].tolist()] != stock:
            raise InvalidInputError(
                "the base model's processor gives other tokens for an image than its tokenizer"
            )

    def _encode_chat(self, record: Record) -> Example:
        """Tokenize a chat, training on every assistant turn."""
        self._check_reasoning(record)
        messages = self._prepare_chat(record.messages, record.image)
        full = self._append_eos(self._render(messages))
        spans: list[tuple[int, int]] = []
        for index, message in enumerate(messages):
            if message["role"] != "assistant":
                continue
            prompt = self._render(messages[:index], add_generation_prompt=True)
            is_last = index == len(messages) - 1
            completed = full if is_last else self._render(messages[: index + 1])
            if full.startswith(prompt) and full.startswith(completed) and len(prompt) < len(completed):
                start, end = len(prompt), self._end_of_turn(completed)
                # GLM has no end-of-turn token: it stops by starting the user's turn.
                has_stop = any(found.end() == end for found in self._control.finditer(full, start, end))
                if not has_stop and (stop := self._control.match(full, end)):
                    end = stop.end()
            elif is_last and uses_reasoning(self.data):
                raise InvalidInputError("the base model's thinking mode does not fit the record's last turn")
            elif is_last:
                raise InvalidInputError(
                    "the base model's chat template renders the prompt differently once a completion "
                    'follows, so the loss mask cannot be built; set data.template to "plain"'
                )
            else:
                start, end = self._find_rewritten_turn(messages, index, full)
            if message.get("reasoning_content", "") not in full[start:end]:
                raise InvalidInputError(
                    "the base model's chat template drops reasoning; most keep only that of the last turn"
                )
            spans.append((start, end))
        tokens, starts, ends = self._tokenize(full)
        loss_mask = np.zeros(len(tokens), dtype=np.bool_)
        for start, end in spans:
            loss_mask |= (ends > start) & (starts < end)
        return Example(tokens, loss_mask, record.stratum, image=record.image)

    def _check_reasoning(self, record: Record) -> None:
        for message in (each for each in record.messages if each.role == "assistant"):
            reasoning, response = split_reasoning(message.content)
            if reasoning and not uses_reasoning(self.data):
                raise InvalidInputError("the record has reasoning: set data.reasoning to true, or remove it")
            if reasoning and not response:
                raise InvalidInputError("the record has reasoning, but no response after it")

    def _find_rewritten_turn(self, messages: list[dict[str, str]], index: int, full: str) -> tuple[int, int]:
        """Return the span of an earlier completion in the rendered chat, with its end-of-turn token."""
        masked = [*messages[:index], messages[index] | {"content": _PLACEHOLDER}, *messages[index + 1 :]]
        before, found, after = self._append_eos(self._render(masked)).partition(_PLACEHOLDER)
        if not (found and full.startswith(before) and full.endswith(after)):
            raise InvalidInputError("the base model's chat template drops or moves an earlier completion")
        prompt = self._render(messages[:index], add_generation_prompt=True)
        start, end = len(prompt if before.startswith(prompt) else before), len(full) - len(after)
        if stop := self._control.match(after, len(after) - len(after.lstrip())):
            return start, end + stop.end()
        ending = self._render(masked[: index + 1]).partition(_PLACEHOLDER)[2]
        return start, end + len(ending) if after.startswith(ending) else end

    def _render_prompt(self, data: ChoicesData, text: str, image: str | None = None) -> str:
        return self._render(self._prompt_messages(data, text, image), add_generation_prompt=True)

    def _prompt_messages(
        self, data: ChoicesData, text: str, image: str | None = None
    ) -> list[dict[str, str]]:
        # Not str.format: the prompt may contain other braces.
        prompt = data.prompt.replace("{text}", text)
        return self._prepare_chat([Message(role="user", content=prompt)], image)

    def tokenize_completions(self, completions: Sequence[str]) -> list[tuple[int, ...]]:
        """Tokenize each text as a continuation of a classifier's prompt, which always ends the same."""
        data = self.data
        assert isinstance(data, ChoicesData)
        prompt_text = self._render_prompt(data, _PROBE)
        before = self._tokenize(prompt_text)[0].tolist()
        completed = self._render([*self._prompt_messages(data, _PROBE), _message("assistant", _PROBE)])
        # Some templates put a space before the completion, which changes the label's first token.
        space = " " if completed.startswith(f"{prompt_text} {_PROBE}") else ""
        labels = []
        for label in (space + label for label in completions):
            full = self._tokenize(prompt_text + label)[0].tolist()
            if full[: len(before)] == before:
                labels.append(tuple(full[len(before) :]))
            else:
                # The tokenizer merges across the boundary, but the model has already seen the prompt.
                labels.append(tuple(self.tokenizer.encode(label, add_special_tokens=False)))
        return labels

    def _encode_labels(self, data: ChoicesData) -> tuple[tuple[int, ...], ...]:
        labels = self.tokenize_completions(data.completions)
        if len(set(labels)) != len(labels) or () in labels:
            raise InvalidInputError("two labels have the same tokens in the base model's tokenizer")
        if any(other[: len(one)] == one for one, other in pairwise(sorted(labels))):
            # Without an end token, "urgent" would always be at least as likely as "urgent surgery".
            if self.end_of_turn_token_id is None:
                raise InvalidInputError(
                    "one label is a prefix of another, and the base model has no end-of-turn token to "
                    "separate them"
                )
            labels = [(*label, self.end_of_turn_token_id) for label in labels]
        return tuple(labels)

    def _prepare_chat(self, messages: Sequence[Message], image: str | None) -> list[dict[str, str]]:
        """Escape the messages, add the task's system message, and give any image to the first prompt."""
        prepared = list(map(self._prepare_message, messages))
        if image:
            next(each for each in prepared if each["role"] == "user")["image"] = image
        if self.data.system is None or prepared[0]["role"] == "system":
            return prepared
        return [_message("system", self.data.system), *prepared]

    def _prepare_message(self, message: Message) -> dict[str, str]:
        reasoning, content = "", message.content
        if message.role == "assistant" and has_reasoning_markup(self.chat_template or ""):
            reasoning, content = split_reasoning(content)
        # Templates differ in the field that they read.
        fields = dict.fromkeys(
            ("reasoning_content", "thinking") if reasoning else (), self._escape(reasoning)
        )
        return _message(message.role, self._escape(content)) | fields

    def _escape(self, text: str) -> str:
        text = text.replace(_SPLIT_MARKER, "").replace(_PLACEHOLDER, "")
        return self._control.sub(lambda found: found[0][0] + _SPLIT_MARKER + found[0][1:], text)

    def _render(
        self, messages: list[dict[str, str]], add_generation_prompt: bool = False, **options: Any
    ) -> str:
        if self.chat_template is None:
            return "".join(message["content"] + self.message_end for message in messages)
        try:
            rendered: str = self.tokenizer.apply_chat_template(
                list(map(_to_parts, messages)),
                tokenize=False,
                add_generation_prompt=add_generation_prompt,
                **{"chat_template": self.chat_template, **options},
            )
            return (
                rendered.replace(self.images.placeholder, self.images.expansion) if self.images else rendered
            )
        except Exception as error:
            # Chat templates are third-party code and can raise any exception.
            if messages[0]["role"] == "system" and len(messages) > 1:
                # Several templates have no system role: prepend the text to the first user message.
                first = f"{messages[0]['content']}\n\n{messages[1]['content']}"
                merged = [messages[1] | {"content": first}, *messages[2:]]
                return self._render(merged, add_generation_prompt, **options)
            raise InvalidInputError(
                f"the base model's chat template rejects the record: {type(error).__name__}"
            ) from None

    def _append_eos(self, text: str) -> str:
        """Append the EOS token unless the text already ends with a control token."""
        eos: str | None = self.tokenizer.eos_token
        if eos is None or any(found.end() == len(text.rstrip()) for found in self._control.finditer(text)):
            return text
        return text.rstrip("\n") + eos if self.chat_template is None else text + eos

    def _end_of_turn(self, text: str) -> int:
        """Return the offset where the last turn ends, excluding whitespace after its control token."""
        bare = text.rstrip()
        is_ended = any(found.end() == len(bare) for found in self._control.finditer(bare))
        return len(bare) if is_ended else len(text)

    def _tokenize(self, text: str) -> tuple[NDArray[np.int32], NDArray[np.int64], NDArray[np.int64]]:
        """Return the token ids with their start and end character offsets, each of shape `(T,)`."""
        if len(text) > _MAX_TEXT_CHARACTERS:
            raise InvalidInputError("the base model's chat template makes the record far too long")
        tokens, offsets, index = list[int](), list[NDArray[np.int64]](), 0
        for segment in text.split(_SPLIT_MARKER):
            encoding = self.tokenizer.backend_tokenizer.encode(segment, add_special_tokens=False)
            ids, spans = encoding.ids, encoding.offsets
            for position in compress(count(), map(self._control_names.__contains__, ids)):
                if (name := self._control_names[ids[position]]) not in segment[slice(*spans[position])]:
                    raise InvalidInputError(
                        f"the base model's tokenizer turns some of the text into its control token {name!r}"
                    )
            tokens += ids
            offsets.append(index + np.fromiter(chain.from_iterable(spans), np.int64, 2 * len(spans)))
            index += len(segment) + len(_SPLIT_MARKER)
        if self._bos_prefix and tokens[:1] != self._bos_prefix:
            tokens, offsets = self._bos_prefix + tokens, [np.zeros(2, np.int64), *offsets]
        starts, ends = np.concatenate(offsets).reshape(-1, 2).T
        return np.array(tokens, dtype=np.int32), starts, ends


def _message(role: str, content: str) -> dict[str, str]:
    return {"role": role, "content": content}


def _to_parts(message: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a message that has an image with content parts, as processors take it."""
    if "image" not in message:
        return message
    parts = [{"type": "image", "image": message["image"]}, {"type": "text", "text": message["content"]}]
    return {"role": message["role"], "content": parts}


def sort_by_length(examples: Sequence[Example], group: int = 1) -> tuple[list[int], list[int]]:
    """Return the examples' indices, shortest record first, and for each the greatest length in its record.

    A record has `group` consecutive examples. They stay adjacent, as they share a prefix.
    """
    lengths = np.array([each.length for each in examples]).reshape(-1, group).max(axis=1).repeat(group)
    order = np.argsort(lengths, kind="stable")
    return order.tolist(), lengths[order].tolist()


def batches_by_length(examples: Sequence[Example], batch_tokens: int) -> Iterator[tuple[list[int], Batch]]:
    """Group examples of similar length into batches of a fixed maximum size.

    Args:
        examples: The examples to batch.
        batch_tokens: Maximum tokens per batch, including padding. A longer example is batched alone.

    Yields:
        The indices of the batch's rows in `examples`, and the batch.
    """
    order, lengths = sort_by_length(examples)
    for rows in TokenBudget(batch_tokens).split(lengths):
        yield order[rows], Batch.collate([examples[index] for index in order[rows]])
