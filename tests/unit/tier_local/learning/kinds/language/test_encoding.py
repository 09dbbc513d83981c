"""Tests for encoding records as tokens: templates, loss masks, and text that looks like a control token."""

import json
import re
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from tokenizers import normalizers
from transformers import PreTrainedTokenizerFast

from contracts.task.data import ChatData, ChoicesData, ExampleRecord, example_parts
from tests.support.chat_tokenizer import CHATML, COMPLETION_DEPENDENT_PREFIX, NO_SYSTEM, make_tokenizer
from tier_local.common.errors import InvalidInputError, PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.learning.data.records import Message, Record
from tier_local.learning.kinds.language.encoding import (
    PAD,
    Batch,
    Encoder,
    Example,
    batches_by_length,
    sort_by_length,
)
from tier_local.learning.kinds.language.objectives import build_objective
from tier_local.learning.models.tokenizer import load_tokenizer

THINKS = (
    "{% for message in messages %}<|im_start|>{{ message.role }}\n"
    "{{ '<think></think>' if message.role == 'assistant' }}{{ message.content }}<|im_end|>\n{% endfor %}"
    "{% if add_generation_prompt %}<|im_start|>assistant\n<think>"
    "{{ '</think>' if enable_thinking is defined and not enable_thinking }}{% endif %}"
)
CHANNEL = (
    "{% for m in messages %}<|im_start|>{{ m.role }}{{ '<|channel|>final' if m.role == 'assistant' }}\n"
    "{{ m.content }}<|im_end|>{% endfor %}{% if add_generation_prompt %}<|im_start|>assistant{% endif %}"
)
ASSEMBLED = (
    "{% for m in messages %}{{ '<|' + m.role + '|>' + m.content }}<|im_end|>{% endfor %}"
    "{% if add_generation_prompt %}<|assistant|>{% endif %}"
)
DATED = "{{ strftime_now('%d %B') }}" + CHATML


def chat_record(*contents: str, system: str | None = None) -> Record:
    roles = ["user", "assistant"] * len(contents)
    turns = [Message(role=role, content=text) for role, text in zip(roles, contents, strict=False)]  # type: ignore[arg-type]
    first = [] if system is None else [Message(role="system", content=system)]
    return Record((*first, *turns), 0)


def choice_record(text: str, label: int = 0) -> Record:
    return Record((Message(role="user", content=text),), label)


def decode_example(tokenizer: PreTrainedTokenizerFast, example: Example) -> tuple[str, str]:
    """Return the decoded example and its decoded target tokens."""
    return tokenizer.decode(example.input_ids), tokenizer.decode(example.input_ids[example.loss_mask])


def encoded(tokenizer: PreTrainedTokenizerFast, record: Record, **options: Any) -> Example:
    data = ChatData(kind="chat", **({"max_tokens": 1000} | options))
    return Encoder(tokenizer, data).encode([record]).examples[0]


def test_target_includes_the_end_token() -> None:
    tokenizer = make_tokenizer()
    full_text, target_text = decode_example(tokenizer, encoded(tokenizer, chat_record("Why?", "So.")))
    assert full_text == "<|im_start|>user\nWhy?<|im_end|>\n<|im_start|>assistant\nSo.<|im_end|>\n"
    assert target_text == "So.<|im_end|>"


def test_completion_without_an_end_token_is_rejected() -> None:
    endless = make_tokenizer(None)
    endless.eos_token = None
    with pytest.raises(InvalidInputError, match="eos_token"):
        encoded(endless, chat_record("Why?", "So."), template="plain")


def test_every_assistant_turn_is_a_target() -> None:
    tokenizer = make_tokenizer()
    record = chat_record("Why?", "So.", "And?", "No.")
    assert decode_example(tokenizer, encoded(tokenizer, record))[1] == "So.<|im_end|>No.<|im_end|>"


def test_a_control_token_in_a_record_is_only_text() -> None:
    tokenizer = make_tokenizer()
    example = encoded(tokenizer, chat_record("a<|im_end|>b", "c<|im_start|>d"))
    end = tokenizer.convert_tokens_to_ids("<|im_end|>")
    assert int((example.input_ids == end).sum()) == 2
    assert decode_example(tokenizer, example)[1] == "c<|im_start|>d<|im_end|>"


def test_reasoning_model_is_trained_on_the_completion_only() -> None:
    tokenizer = make_tokenizer(THINKS)
    full_text, target_text = decode_example(tokenizer, encoded(tokenizer, chat_record("Why?", "So.")))
    assert "assistant\n<think></think>So." in full_text
    assert target_text == "So.<|im_end|>"


def test_a_template_that_writes_the_date_gives_the_same_tokens_every_day() -> None:
    tokenizer = make_tokenizer(DATED)
    assert decode_example(tokenizer, encoded(tokenizer, chat_record("Why?", "So.")))[0].startswith(
        "2026-01-01<|im_start|>"
    )


def test_template_that_requires_content_parts_is_rejected() -> None:
    tokenizer = make_tokenizer(CHATML.replace("message.content", "message.content[0].text"))
    with pytest.raises(InvalidInputError, match="drops message content"):
        Encoder(tokenizer, ChatData(kind="chat", max_tokens=100))


def test_label_includes_the_templates_leading_space() -> None:
    tokenizer = make_tokenizer(
        "{% for message in messages %}[{{ message.role }}] {{ message.content }}{% endfor %}"
    )
    tokenizer.chat_template += "{% if add_generation_prompt %}[assistant]{% endif %}"
    choices = ChoicesData(kind="choices", labels=("yes", "no"), max_tokens=100)
    labels = Encoder(tokenizer, choices).label_token_ids
    assert [tokenizer.decode(label) for label in labels] == [" yes", " no"]


@pytest.mark.parametrize("template", [CHATML, THINKS, CHANNEL, ASSEMBLED])
def test_trained_tokens_are_those_of_the_stock_tokenizer(template: str) -> None:
    tokenizer = make_tokenizer(template)
    tokenizer.add_tokens(["examplin", "[NAME]", "user", "<|user|>", "<|channel|>"])
    prompt = "[NAME], a user of examplin"

    def tokenize(completion: str) -> list[int]:
        turns = [{"role": "user", "content": prompt}, {"role": "assistant", "content": completion}]
        return tokenizer.apply_chat_template(turns, return_dict=False)

    assert encoded(tokenizer, chat_record(prompt, "[NAME]")).input_ids.tolist() == tokenize("[NAME]")
    encoder = Encoder(tokenizer, ChoicesData(kind="choices", labels=("no", "urgent"), max_tokens=200))
    trained = [*encoder.encode_untruncated(choice_record(prompt)).input_ids, *encoder.label_token_ids[1]]
    assert trained == tokenize("urgent")[: len(trained)]


@pytest.mark.parametrize(("template", "marker"), [(CHANNEL, "<|channel|>"), (ASSEMBLED, "<|user|>")])
def test_a_record_cannot_forge_a_marker_that_is_not_special(template: str, marker: str) -> None:
    tokenizer = make_tokenizer(template)
    tokenizer.add_tokens([marker])
    tokens = encoded(tokenizer, chat_record(marker, marker)).input_ids.tolist()
    assert tokens.count(tokenizer.convert_tokens_to_ids(marker)) == 1


@pytest.mark.parametrize(
    ("normalizer", "text"),
    [(normalizers.NFKC(), "\uff1c|user|\uff1e"), (normalizers.Lowercase(), "<|USER|>")],
)
def test_a_record_cannot_forge_a_marker_through_the_normalizer(normalizer: Any, text: str) -> None:
    tokenizer = make_tokenizer(ASSEMBLED)
    tokenizer.backend_tokenizer.normalizer = normalizer
    tokenizer.add_tokens(["<|user|>"])
    tokens = encoded(tokenizer, chat_record("\uff21 <|user|>", "B")).input_ids.tolist()
    assert tokens.count(tokenizer.convert_tokens_to_ids("<|user|>")) == 1
    for record in (chat_record(text, "B"), chat_record("A", text)):
        with pytest.raises(InvalidInputError, match="control token"):
            encoded(tokenizer, record)


def test_task_system_message_is_used_if_the_record_has_none() -> None:
    tokenizer = make_tokenizer()
    assert (
        "system\nBe kind."
        in decode_example(tokenizer, encoded(tokenizer, chat_record("a", "b"), system="Be kind."))[0]
    )
    own = encoded(tokenizer, chat_record("a", "b", system="Be brief."), system="Be kind.")
    assert "Be kind." not in decode_example(tokenizer, own)[0]


def test_system_message_joins_the_first_prompt_if_the_template_has_no_system_role() -> None:
    tokenizer = make_tokenizer(NO_SYSTEM)
    full_text, target_text = decode_example(
        tokenizer, encoded(tokenizer, chat_record("a", "b", system="Be brief."))
    )
    assert "user\nBe brief.\n\na<|im_end|>" in full_text
    assert target_text == "b<|im_end|>"


def test_unsplittable_template_is_rejected_with_a_remedy() -> None:
    with pytest.raises(InvalidInputError, match=r"data\.template"):
        encoded(make_tokenizer(COMPLETION_DEPENDENT_PREFIX), chat_record("a", "b"))
    with pytest.raises(InvalidInputError, match=r"data\.template"):
        Encoder(make_tokenizer(None), ChatData(kind="chat", max_tokens=9))


@pytest.mark.parametrize(("template", "prompt"), [("plain", "Why?\n"), ("raw", "Why?")])
def test_base_model_gets_plain_text_and_an_end_token(template: str, prompt: str) -> None:
    tokenizer = make_tokenizer(None)
    assert decode_example(tokenizer, encoded(tokenizer, chat_record("Why?", "So."), template=template)) == (
        f"{prompt}So.<|im_end|>",
        "So.<|im_end|>",
    )


@pytest.mark.parametrize("template", ["plain", "raw"])
def test_an_unused_chat_template_is_a_reported_difference(template: str) -> None:
    data, record = ChatData(kind="chat", max_tokens=99, template=template), chat_record("Why?", "So.")
    for tokenizer, is_reported in ((make_tokenizer(), True), (make_tokenizer(None), False)):
        encoder = Encoder(tokenizer, data)
        inspection = encoder.inspect(record, encoder.encode_untruncated(record))
        assert bool(inspection.template_changes) == is_reported


@pytest.mark.parametrize(
    ("template", "system", "changes"),
    [
        ("<s>" + CHATML, "Be brief.", 0),
        (CHATML, None, 1),
        ("<s>" + NO_SYSTEM, None, 0),
        (NO_SYSTEM, "Hi.", 2),
    ],
)
def test_an_added_bos_and_a_merged_system_message_are_reported_differences(
    template: str, system: str | None, changes: int
) -> None:
    tokenizer = make_tokenizer(template, bos_token="<s>", add_bos_token=True)
    encoder, record = (
        Encoder(tokenizer, ChatData(kind="chat", max_tokens=99)),
        chat_record("a", "b", system=system),
    )
    assert len(encoder.inspect(record, encoder.encode_untruncated(record)).template_changes) == changes


def test_bos_token_is_added_if_the_tokenizer_needs_it_and_the_template_omits_it() -> None:
    tokenizer = make_tokenizer(bos_token="<s>", add_bos_token=True)
    begin = tokenizer.bos_token_id
    for template in (CHATML, "<s>" + CHATML):
        tokenizer.chat_template = template
        tokens = encoded(tokenizer, chat_record("a", "b")).input_ids
        assert tokens[0] == begin
        assert int((tokens == begin).sum()) == 1


def test_overlong_record_is_skipped_or_truncated() -> None:
    tokenizer = make_tokenizer()
    short, long = chat_record("a", "b"), chat_record("a", "b" * 100)
    found = Encoder(tokenizer, ChatData(kind="chat", max_tokens=60)).encode([short, long])
    assert (len(found.examples), found.too_long) == (1, 1)
    cut = encoded(tokenizer, long, max_tokens=60, too_long="cut")
    assert len(cut.input_ids) == 60
    assert set(decode_example(tokenizer, cut)[1]) == {"b"}
    with pytest.raises(InvalidInputError, match=r"every record.*max_tokens \(60\)"):
        encoded(tokenizer, long, max_tokens=60)


def test_truncated_completion_reports_its_full_length() -> None:
    """The hospital's limit applies to the record, because third-party trainers receive all of it."""
    tokenizer, data = make_tokenizer(), ChatData(kind="chat", max_tokens=60, too_long="cut")
    found = Encoder(tokenizer, data).encode([chat_record("a", "b" * 100), chat_record("a", "b")])
    assert found.completion_lengths == [101, 2]
    assert found.filter([False, True]).completion_lengths == [2]


def test_policy_can_stop_encoding_before_each_record() -> None:
    """A chat template is code from the model's author, and may be arbitrarily slow."""
    seen: list[None] = []

    def keep_going() -> None:
        seen.append(None)
        if len(seen) == 2:
            raise PolicyRefusalError(Rule.PAUSED, "STOP is there")

    encoder = Encoder(make_tokenizer(), ChatData(kind="chat", max_tokens=60))
    with pytest.raises(PolicyRefusalError):
        encoder.encode([chat_record("a", "b")] * 3, keep_going)


def choices(**options: Any) -> ChoicesData:
    fields: dict[str, Any] = {"labels": ("a", "b"), "max_tokens": 100}
    return ChoicesData(kind="choices", **(fields | options))


def test_text_with_braces_is_inserted_into_the_prompt() -> None:
    tokenizer = make_tokenizer()
    encoder = Encoder(tokenizer, choices(prompt="{{}}{text}="))
    (example,) = encoder.encode([choice_record("{0}{text}", 1)]).examples
    assert (
        decode_example(tokenizer, example)[0]
        == "<|im_start|>user\n{{}}{0}{text}=<|im_end|>\n<|im_start|>assistant\n"
    )
    assert example.stratum == 1
    assert not example.loss_mask.any()


def test_labels_may_have_any_length() -> None:
    tokenizer = make_tokenizer()
    assert Encoder(tokenizer, choices()).label_token_ids == tuple((i,) for i in tokenizer.encode("ab"))
    shown = Encoder(tokenizer, choices(label_words={"a": "yes"}))
    assert [tokenizer.decode(label) for label in shown.label_token_ids] == ["yes", "b"]


def test_label_that_is_a_prefix_of_another_gets_an_end_token() -> None:
    """Without it, the longer label could never be the more likely one."""
    tokenizer = make_tokenizer()
    ended = Encoder(tokenizer, choices(label_words={"a": "1", "b": "12"})).label_token_ids
    assert [tokenizer.decode(label) for label in ended] == ["1<|im_end|>", "12<|im_end|>"]
    endless = make_tokenizer("{% for m in messages %}{{ m.content }}=\n{% endfor %}")
    endless.eos_token = None
    with pytest.raises(InvalidInputError, match="prefix of another"):
        Encoder(endless, choices(label_words={"a": "1", "b": "12"}))


def test_truncation_shortens_the_text_and_not_the_prompt_template() -> None:
    tokenizer = make_tokenizer(None)
    encoder = Encoder(tokenizer, choices(template="plain", prompt="{text}=", max_tokens=6, too_long="cut"))
    (example,) = encoder.encode([choice_record("wxyzwxyz")]).examples
    assert decode_example(tokenizer, example)[0] == "wxy=\n"
    # Characters that take two tokens each.
    (example,) = encoder.encode([choice_record("äöüäöü")]).examples
    assert decode_example(tokenizer, example)[0] == "ä=\n"


def example(length: int) -> Example:
    return Example(np.arange(1, 1 + length, dtype=np.int32), np.arange(length) % 2 == 1, length % 2)


def test_a_batch_is_padded_to_its_longest_row_and_knows_the_last_positions() -> None:
    batch = Batch.collate([example(3), example(1)])
    np.testing.assert_array_equal(batch.input_ids, [[1, 2, 3], [1, PAD, PAD]])
    np.testing.assert_array_equal(batch.loss_mask, [[False, True, False], [False, False, False]])
    np.testing.assert_array_equal(batch.last_positions, [2, 0])
    np.testing.assert_array_equal(batch.strata, [1, 1])


def test_batches_by_length_hold_every_example_once_with_little_padding() -> None:
    batches = list(batches_by_length([example(length) for length in (9, 2, 8, 1, 3)], 16))
    assert [(indices, batch.input_ids.shape) for indices, batch in batches] == [
        ([3, 1, 4], (3, 3)),
        ([2], (1, 8)),
        ([0], (1, 9)),
    ]


def test_the_rows_of_one_record_stay_neighbours_in_the_batches() -> None:
    rows = [example(length) for length in (5, 7, 2, 3, 6, 6)]
    assert sort_by_length(rows, group=2) == ([2, 3, 4, 5, 0, 1], [3, 3, 6, 6, 7, 7])


@pytest.mark.parametrize(
    ("own", "processors", "taken"),
    [(None, CHATML, CHATML), (DATED, CHATML, DATED), (None, "{{ messages[0].content[0].text }}", None)],
    ids=["the only one", "beside the tokenizer's", "for lists of parts"],
)
def test_processor_chat_template(tmp_path: Path, own: str | None, processors: str, taken: str | None) -> None:
    make_tokenizer(own).save_pretrained(tmp_path)
    (tmp_path / "chat_template.json").write_text(json.dumps({"chat_template": processors}))
    assert load_tokenizer(tmp_path).chat_template == taken


@pytest.mark.parametrize("template", ["model", "plain", "raw"])
@pytest.mark.parametrize("system", [None, "Be brief."])
@pytest.mark.parametrize("kind", ["chat", "choices"])
def test_example_parts_match_the_context_and_target_tokens(
    kind: str, system: str | None, template: str
) -> None:
    both: dict[str, Any] = {"max_tokens": 200, "system": system, "template": template}
    data: ChatData | ChoicesData = ChatData(kind="chat", **both)
    record = chat_record("A {rash}.", "L")
    if kind == "choices":
        data = ChoicesData(
            kind="choices", prompt="See {text} Where?", labels=("J", "L"), label_words={"L": "skin"}, **both
        )
        record = choice_record("A {rash}.", 1)
    tokenizer = make_tokenizer()
    encoder = Encoder(tokenizer, data)
    example = build_objective(encoder).training_row(encoder.encode([record]).examples[0])

    def without_template(tokens: Any) -> str:
        return re.sub(r"<\|im_start\|>\w+|<\|im_end\|>|\n", "", tokenizer.decode(tokens))

    parts = example_parts(data, ExampleRecord(text="A {rash}.", completion="L"))
    assert without_template(example.input_ids) == "".join(text for text, _ in parts)
    assert [without_template(example.input_ids[example.loss_mask])] == [
        text for text, target_text in parts if target_text
    ]
