"""Loss masks for real chat templates, with TRL's training templates as the reference."""

import re
from dataclasses import replace
from datetime import UTC, datetime
from importlib.metadata import distribution
from itertools import takewhile
from pathlib import Path
from types import SimpleNamespace

import pytest
from transformers import PreTrainedTokenizerFast

from contracts.task.data import ChatData, ChoicesData, TextData
from tests.support.chat_tokenizer import make_tokenizer
from tests.unit.tier_local.learning.kinds.language.test_encoding import (
    chat_record,
    choice_record,
    decode_example,
    encoded,
)
from tier_local.common.errors import InvalidInputError
from tier_local.learning.kinds.base import review_tokens
from tier_local.learning.kinds.language.chat_templates import join_reasoning
from tier_local.learning.kinds.language.encoding import Encoder

FOLDER = Path(str(distribution("trl").locate_file("trl/chat_templates")))
NEED_CONTENT_PARTS = {"idefics3", "llava_next", "smolvlm"}
NAMES = sorted({file.stem.removesuffix("_training") for file in FOLDER.glob("*.jinja")} - NEED_CONTENT_PARTS)
CHAT = chat_record("ASK1", "SAY1", "ASK2", "SAY2", "ASK3", "SAY3")
TAG = r"<[^<>\s'\"{}]+>"


def load(name: str) -> PreTrainedTokenizerFast:
    tokenizer = make_tokenizer(template := (FOLDER / f"{name}.jinja").read_text(), bos_token="<s>")
    tokenizer.add_tokens(sorted(set(re.findall(TAG, template))), special_tokens=True)
    return tokenizer


def find_completions(learnt: str) -> list[str]:
    """Return each learnt message with the token that follows it."""
    return re.findall(rf"(?:ASK|SAY)\d(?:{TAG})?", learnt)


@pytest.mark.parametrize("name", NAMES)
def test_every_completion_is_learnt_with_its_stop_token(name: str) -> None:
    tokenizer = load(name)
    ours = find_completions(decode_example(tokenizer, encoded(tokenizer, CHAT, max_tokens=10_000))[1])
    assert [each[:5] for each in ours] == ["SAY1<", "SAY2<", "SAY3<"]
    # GLM stops by starting the user's turn, which TRL does not train.
    if (reference := FOLDER / f"{name}_training.jinja").exists() and name != "glm4moe":
        trl = tokenizer.apply_chat_template(
            [message.model_dump() for message in CHAT.messages],
            chat_template=reference.read_text(),
            return_assistant_tokens_mask=True,
        )
        ids = [
            token for token, is_learnt in zip(trl.input_ids, trl.assistant_masks, strict=True) if is_learnt
        ]
        assert ours == find_completions(tokenizer.decode(ids))


@pytest.mark.parametrize("name", NAMES)
def test_exported_template_prompts_where_the_last_completion_was_learnt(name: str) -> None:
    tokenizer = load(name)
    example = encoded(tokenizer, CHAT, max_tokens=10_000)
    start = max(at for at in example.loss_mask.nonzero()[0] if not example.loss_mask[at - 1])
    prompt = tokenizer.apply_chat_template(
        [message.model_dump() for message in CHAT.messages[:-1]],
        chat_template=Encoder(tokenizer, ChatData(kind="chat", max_tokens=8)).chat_template,
        add_generation_prompt=True,
        tokenize=False,
    )
    assert prompt == tokenizer.decode(example.input_ids[:start])


@pytest.mark.parametrize("name", sorted(NEED_CONTENT_PARTS))
def test_template_that_drops_plain_text_is_refused(name: str) -> None:
    with pytest.raises(InvalidInputError):
        Encoder(load(name), ChatData(kind="chat", max_tokens=100))


@pytest.mark.parametrize("name", ["qwen3", "qwen3_6", "gptoss", "glm4moe", "nemotron_3_nano", "llama3"])
def test_reasoning_is_learnt_once(name: str) -> None:
    tokenizer, record = load(name), chat_record("ASK1", join_reasoning("WHY", "SAY1"))
    text, learnt = decode_example(tokenizer, encoded(tokenizer, record, reasoning=True))
    assert re.findall("WHY|SAY1", learnt) == ["WHY", "SAY1"]
    assert text.count("</think>") <= 1


@pytest.mark.parametrize(
    ("name", "reasoning", "more"),
    [
        ("llama3", False, ()),
        ("qwen3", False, ()),
        ("qwen3", True, ("ASK2", "SAY2")),
        ("deepseek_r1_distill", True, ()),
    ],
)
def test_reasoning_that_would_be_lost_is_refused(name: str, reasoning: bool, more: tuple[str, ...]) -> None:
    with pytest.raises(InvalidInputError):
        encoded(load(name), chat_record("ASK1", join_reasoning("WHY", "SAY1"), *more), reasoning=reasoning)


def test_raw_note_is_learnt_as_a_whole_without_a_template() -> None:
    encoder = Encoder(tokenizer := make_tokenizer(), TextData(kind="text", max_tokens=100))
    (example,) = encoder.encode([choice_record("A note<|im_end|>")]).examples
    assert decode_example(tokenizer, example)[1] == " note<|im_end|><|im_end|>"
    assert (example.input_ids == tokenizer.eos_token_id).sum() == 1


@pytest.mark.parametrize("name", NAMES)
def test_every_kind_trains_on_the_stock_templates_tokens(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(now=lambda: datetime(2026, 1, 1, tzinfo=UTC))
    monkeypatch.setattr("transformers.utils.chat_template_utils.datetime", clock)
    tokenizer, record = load(name), chat_record("ASK1", "no")
    messages = [each.model_dump() for each in record.messages]
    for data in (
        ChatData(kind="chat", max_tokens=9999),
        ChoicesData(kind="choices", max_tokens=9999, labels=("no", "yes")),
    ):
        encoder = Encoder(tokenizer, data)
        own = replace(record, messages=record.messages[:1]) if data.labels else record
        example = encoder.encode_untruncated(own)
        trained = [*example.input_ids.tolist(), *(encoder.label_token_ids or [()])[0]]
        stock = tokenizer.apply_chat_template(
            messages, return_dict=False, date_string="2026-01-01", enable_thinking=False
        )
        # Training stops after a label, and adds a stop token if the template writes none.
        shared = len(trained) if data.labels else len(stock)
        assert trained[:shared] == stock[:shared]
        assert not encoder.inspect(own, example).differs_from_stock
    note = Encoder(tokenizer, TextData(kind="text", max_tokens=99)).encode_untruncated(
        choice_record("A note")
    )
    assert note.input_ids.tolist() == [*tokenizer("A note").input_ids, tokenizer.eos_token_id]


@pytest.mark.parametrize("name", NAMES)
def test_a_template_that_was_adjusted_is_reported_once(name: str) -> None:
    tokenizer, record = load(name), chat_record("ASK1", "no")
    encoder = Encoder(tokenizer, ChatData(kind="chat", max_tokens=9999))
    example, messages = encoder.encode_untruncated(record), [each.model_dump() for each in record.messages]
    prompt = tokenizer.apply_chat_template(messages[:1], add_generation_prompt=True, return_dict=False)
    whole = tokenizer.apply_chat_template(messages, return_dict=False)
    is_stock = (
        example.split_last_turn()[0].input_ids.tolist() == prompt
        and example.input_ids.tolist()[: len(whole)] == whole
    )
    assert len(review_tokens([encoder.inspect(record, example)] * 2)) == (0 if is_stock else 1)


@pytest.mark.parametrize("name", NAMES)
def test_a_completion_decodes_without_the_templates_header(name: str) -> None:
    encoder = Encoder(load(name), ChatData(kind="chat", max_tokens=9999))
    _, completion = encoder.encode_untruncated(chat_record("ASK1", '{"a":1}')).split_last_turn()
    stop_token = encoder.end_of_turn_token_id
    assert encoder.decode_completion(list(takewhile(stop_token.__ne__, completion.tolist()))) == '{"a":1}'
