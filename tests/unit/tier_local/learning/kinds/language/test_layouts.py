"""Tests for converting common dataset layouts into the trainer's record format."""

import json
from pathlib import Path
from typing import Any

import pytest

from contracts.task.data import ChatData, ChoicesData
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.layout import parse_assignments
from tier_local.learning.data.records import InvalidRecordError, RecordReader
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.kinds.language.layouts import ConversationLayout

CHAT = ChatData(kind="chat", max_tokens=8)
LETTER_CHOICES = ChoicesData(kind="choices", labels=("A", "B"), max_tokens=8)
WORD_CHOICES = ChoicesData(kind="choices", labels=("yes", "no"), max_tokens=8, system="Be brief.")
MESSAGES = [{"role": "user", "content": "Why?"}, {"role": "assistant", "content": "So."}]
BRIEF = [{"role": "system", "content": "Be brief."}]


def convert_row(folder: Path, row: Any, data: Any, *columns: str, beside: Any = None) -> Any:
    """Convert the row for a task with ``data``, and check that the trainer accepts the result."""
    file = folder / "records"
    file.write_text("\n".join(json.dumps(each) for each in (row, beside) if each is not None))
    examined = RowFile.detect(file)
    layout = ConversationLayout.detect(examined, parse_assignments(columns, "--column"))
    fields = next(examined.rows()).fields
    assert not isinstance(fields, InvalidRecordError)
    written = layout.parse_row(fields).to_json_line(data)
    RecordReader(data).record(written)
    return json.loads(written)


@pytest.mark.parametrize(
    "row",
    [
        {"messages": MESSAGES},
        {"messages": json.dumps(MESSAGES)},
        {"messages": [turn | {"content": [{"type": "text", "text": turn["content"]}]} for turn in MESSAGES]},
        {"messages": MESSAGES, "prompt": "other", "id": 7},
        {"messages": str(MESSAGES)},
        {"messages": [{"role": "system", "content": ""}, *MESSAGES]},
        {"messages": [MESSAGES[1], *MESSAGES, MESSAGES[0]]},
        {"prompt": "Why?", "completion": " So.\n"},
        {"prompt": MESSAGES[:1], "completion": MESSAGES[1:]},
        {"instruction": "Why?", "input": "", "output": "So."},
        {"conversations": [{"from": "human", "value": "Why?"}, {"from": "gpt", "value": "So."}]},
        {"conversations": [{"from": "Human", "value": "Why?"}, {"from": "Assistant", "value": "So."}]},
        {"text": "Why?", "label": "So."},
        {"Question ": "Why?", "ANSWER": "So."},
        {"query": "Why?", "response": "So."},
        {"question": ["Why?"], "answer": ["So."], "choices": []},
        {"input": "Why?", "output": "So."},
        {"question": "Why?", "answers": {"text": ["So.", "So."], "answer_start": [0, 0]}},
        {"messages": [{"speaker": "Patient", "text": "Why?"}, {"speaker": "Doctor", "text": "So."}]},
    ],
)
def test_common_layouts_are_detected_by_column_names(tmp_path: Path, row: Any) -> None:
    assert convert_row(tmp_path, row, CHAT) == {"messages": MESSAGES}


def test_all_prompt_fields_are_included(tmp_path: Path) -> None:
    alpaca = {"instruction": "Sum up.", "input": "A note.", "output": "So.", "system": "Be brief."}
    asked = {"instruction": "Be brief.", "question": "Why?", "answer": "So."}
    assert convert_row(tmp_path, asked, CHAT)["messages"][0]["content"] == "Be brief.\nWhy?"
    with_history = alpaca | {"history": [["Why?", "So."]]}
    messages = convert_row(tmp_path, with_history, CHAT)["messages"]
    assert messages == [*BRIEF, *MESSAGES, {"role": "user", "content": "Sum up.\nA note."}, MESSAGES[1]]
    for context in (
        {"contexts": ["One.", "Two."]},
        {"context": {"contexts": ["One.", "Two."], "labels": []}},
    ):
        read = context | {"question": "Why?", "answer": "So."}
        assert convert_row(tmp_path, read, CHAT)["messages"][0]["content"] == "One.\nTwo.\nWhy?"


def test_content_may_be_a_list_of_parts(tmp_path: Path) -> None:
    """This is Bedrock's training format."""
    turns = [{"role": turn["role"], "content": [{"text": turn["content"]}]} for turn in MESSAGES]
    row = {"system": [{"text": "Be brief."}], "messages": turns}
    assert convert_row(tmp_path, row, CHAT)["messages"] == [*BRIEF, *MESSAGES]


@pytest.mark.parametrize("part", [{"type": "tool_use", "name": "x"}, {"toolUse": {"name": "x"}}])
def test_a_part_that_calls_a_tool_is_not_learnt_as_json(tmp_path: Path, part: Any) -> None:
    with pytest.raises(InvalidRecordError):
        convert_row(tmp_path, {"messages": [MESSAGES[0], MESSAGES[1] | {"content": [part]}]}, CHAT)


PAIR = {"prompt": "Why?", "chosen": "So.", "rejected": "No idea."}
RATED = {"prompt": "Why?", "completion": "So."}
RESPONSE = {"prompt": "Why?", "response": "So."}


@pytest.mark.parametrize(
    ("row", "beside", "name"),
    [
        (PAIR, None, "preference"),
        (PAIR | {"messages": MESSAGES}, None, "preference"),
        (RATED | {"label": True}, RATED | {"label": False}, "preference"),
        (RATED | {"label": "1"}, RATED | {"label": "0"}, "preference"),
        ({"instruction": "Why?", "output": "So.", "kto_tag": False}, None, "'kto_tag'"),
        ({"messages": MESSAGES, "kto_tag": False}, None, "preference"),
        ({"messages": MESSAGES, "images": []}, {"messages": MESSAGES, "images": ["x.png"]}, "images"),
        (RESPONSE | {"label": 1}, RESPONSE | {"label": 0}, "preference"),
        (RESPONSE | {"label": "good"}, RESPONSE | {"label": "bad"}, "preference"),
        (RATED | {"label": 1}, RATED | {"label": -1}, "preference"),
        ({"prompt": "Why?", "chosen_response": "So.", "rejected_response": "No."}, None, "preference"),
        ({"prompt": "Why?", "response_a": "So.", "response_b": "No.", "label": "a"}, None, "preference"),
        ({"prompt": "Why?", "response_0": "So.", "response_1": "No.", "better": 0}, None, "preference"),
        (
            {"input": {"messages": MESSAGES[:1]}, "preferred_output": "So.", "non_preferred_output": "No."},
            None,
            "preference",
        ),
        ({"instruction": "Why?", "output": ["So.", "No idea."]}, None, "preference"),
        *((RESPONSE | {name: False}, None, "preference") for name in ("labels", "chosen", "is_desirable")),
        (RESPONSE | {"label": 0}, None, "preference"),
        *((RESPONSE | {name: False}, None, "preference") for name in ("preferred", "is_safe")),
        (RESPONSE | {"rejected_response": "No."}, None, "preference"),
        ({"messages": MESSAGES, "rejected_response": "No."}, None, "preference"),
        (RESPONSE | {"rejected": True}, None, "preference"),
        (RATED | {"reward": 1}, RATED | {"reward": -1}, "preference"),
        *(
            (row | {name: 4}, row | {name: 1.5}, "preference")
            for row in (RESPONSE, {"messages": MESSAGES})
            for name in ("score", "overall_score", "Rating", "helpfulness")
        ),
        *((RESPONSE | {name: "aGk="}, None, "images") for name in ("image_1", "image_base64")),
        ({"images": ["x.png"], "prompt": MESSAGES[:1], "completion": MESSAGES[1:]}, None, "images"),
        ({"image": "x.png", "question": "Why?", "answer": "So."}, None, "images"),
        ({"img_name": "x.png", "question": "Why?", "answer": "So."}, None, "images"),
        ({"image_path": "x.png", "messages": MESSAGES}, None, "images"),
        ({"images": ["x.png"], "instruction": "Why?", "input": "<image>", "output": "So."}, None, "images"),
    ],
)
def test_data_that_would_be_learnt_wrongly_is_refused(
    tmp_path: Path, row: Any, beside: Any, name: str
) -> None:
    with pytest.raises(InvalidInputError, match=name):
        convert_row(tmp_path, row, CHAT, beside=beside)


def test_the_good_part_of_preference_data_can_be_learnt(tmp_path: Path) -> None:
    assert convert_row(tmp_path, PAIR, CHAT, "completion=chosen") == {"messages": MESSAGES}
    paired = {"messages": MESSAGES, "rejected_response": "No."}
    assert convert_row(tmp_path, paired, CHAT, "messages=messages") == {"messages": MESSAGES}
    ranked = {"instruction": "Why?", "output": ["So.", "No idea."]}
    assert convert_row(tmp_path, ranked, CHAT, "completion=output.0") == {"messages": MESSAGES}
    assert convert_row(tmp_path, {"messages": MESSAGES, "images": "[]"}, CHAT) == {"messages": MESSAGES}
    assert convert_row(tmp_path, RATED | {"label": True}, CHAT) == {"messages": MESSAGES}
    assert convert_row(tmp_path, {"text": "Why?", "label": "0"}, CHAT)["messages"][1]["content"] == "0"


@pytest.mark.parametrize(
    ("row", "name", "other"),
    [(RATED, "score", 5), (RATED, "pain_score", 1), ({"text": "Why?", "label": "So."}, "rating", 1)],
)
def test_a_score_that_ranks_no_completion_is_accepted(
    tmp_path: Path, row: Any, name: str, other: int
) -> None:
    assert convert_row(tmp_path, row | {name: 5}, CHAT, beside=row | {name: other}) == {"messages": MESSAGES}


@pytest.mark.parametrize("name", ["label", "score"])
def test_a_named_completion_may_have_a_class_beside_it(tmp_path: Path, name: str) -> None:
    rows = [RESPONSE | {name: label} for label in (0, 1)]
    assert convert_row(tmp_path, rows[0], CHAT, "completion=response", beside=rows[1]) == {
        "messages": MESSAGES
    }


@pytest.mark.parametrize(
    "row",
    [
        RATED | {"image_id": "x"},
        RATED | {"image_path": "x.png"},
        RATED | {"video": True},
        RATED | {"rejected": False},
        RATED | {"is_rejected": 0},
        RATED | {"answer_1": "So.", "answer_2": "Thus."},
        {"image": "x.png", "text": "Why?", "label": "So."},
        {"text": "Why?", "label": "So.", "chosen_drug": "a", "rejected_drug": "b"},
    ],
)
def test_ordinary_tables_are_not_taken_for_images_or_preferences(tmp_path: Path, row: Any) -> None:
    assert convert_row(tmp_path, row, CHAT) == {"messages": MESSAGES}


@pytest.mark.parametrize("change", [{"image": "x.png"}, {"audio_url": "x.wav"}, {"content": "<image>\nWhy?"}])
def test_a_message_that_refers_to_an_image_is_rejected(tmp_path: Path, change: Any) -> None:
    with pytest.raises(InvalidRecordError, match="images"):
        convert_row(tmp_path, {"messages": [MESSAGES[0] | change, MESSAGES[1]]}, CHAT)


def test_an_image_among_parts_that_are_stored_as_json_is_rejected(tmp_path: Path) -> None:
    content = json.dumps([{"type": "image"}, {"type": "text", "text": "Why?"}])
    with pytest.raises(InvalidRecordError, match="images"):
        convert_row(tmp_path, {"messages": [MESSAGES[0] | {"content": content}, MESSAGES[1]]}, CHAT)


@pytest.mark.parametrize(
    "placeholder",
    [
        "<image>",
        "<img>x.jpg</img>",
        "<|image_1|>",
        "<start_of_image>",
        "<image 1>",
        "![](data:image/png;base64,aGk=)",
    ],
)
def test_a_prompt_with_an_images_placeholder_is_rejected(tmp_path: Path, placeholder: str) -> None:
    prompt = f"{placeholder} Why?"
    for row in (RATED | {"prompt": prompt}, {"messages": [MESSAGES[0] | {"content": prompt}, MESSAGES[1]]}):
        with pytest.raises(InvalidRecordError, match="images"):
            convert_row(tmp_path, row, CHAT)


@pytest.mark.parametrize(
    "part", [{"type": "image", "text": None}, {"type": "image_url", "image_url": {}}, {"image": "x.png"}]
)
def test_an_image_in_a_message_is_rejected(tmp_path: Path, part: Any) -> None:
    text = {"type": "text", "text": "Why?", "image": None}
    rows = [{"messages": [{"role": "user", "content": each}, MESSAGES[1]]} for each in ([text], [part, text])]
    assert convert_row(tmp_path, rows[0], CHAT) == {"messages": MESSAGES}
    with pytest.raises(InvalidRecordError, match="images"):
        convert_row(tmp_path, rows[1], CHAT)


def test_explicit_column_mapping_is_used(tmp_path: Path) -> None:
    row = {"Frage": "Why?", "Antwort": "So.", "Station": "skin", "prompt": "other", "messages": "other"}
    in_wards = ChatData(kind="chat", max_tokens=8, strata=("heart", "skin"))
    found = convert_row(tmp_path, row, in_wards, "prompt=Frage", "answer=Antwort", "stratum=Station")
    assert found == {"messages": MESSAGES, "stratum": "skin"}


@pytest.mark.parametrize(
    ("options", "answer"),
    [
        (["so", "not so"], "B"),
        (["so", "not so"], "b"),
        (["so", "not so"], "(B)"),
        (["so", "not so"], "B. not so"),
        (["so", "not so"], "not so"),
        (["so", "not so", None], 1),
        ({"A": "so", "B": "not so"}, "B"),
        ({"b": "not so", "a": "so"}, "B"),
        ({"text": ["so", "not so"], "label": ["A", "B"]}, "B"),
        ('["so", "not so"]', "B"),
    ],
)
def test_label_selects_one_of_the_options(tmp_path: Path, options: Any, answer: Any) -> None:
    row = {"question": "Why?", "options": options, "answer": answer}
    beside = {"question": "Why?", "options": ["so", "not so"], "answer": 0}
    asked = "Question: Why?\nOptions:\nA. so\nB. not so"
    assert convert_row(tmp_path, row, LETTER_CHOICES, beside=beside) == {"text": asked, "label": "B"}
    assert convert_row(tmp_path, row, CHAT, beside=beside)["messages"][1]["content"] == "B. not so"


def test_label_text_starting_with_an_option_letter_selects_its_own_option(tmp_path: Path) -> None:
    row = {"question": "Which?", "options": ["B. subtilis", "A. baumannii"], "answer": "A. baumannii"}
    assert convert_row(tmp_path, row, LETTER_CHOICES)["label"] == "B"


@pytest.mark.parametrize(
    ("options", "answer", "beside", "label"),
    [
        # Numeric options, with labels that are zero-based indices.
        (["1", "2", "3"], 1, 0, "B"),
        # Blood groups, with labels that repeat the option's text.
        (["B", "A"], "A", "not so", "B"),
    ],
)
def test_label_convention_is_inferred_from_the_whole_file(
    tmp_path: Path, options: Any, answer: Any, beside: Any, label: str
) -> None:
    row = {"question": "Which?", "options": options, "answer": answer}
    rows = [{"question": "Why?", "options": ["so", "not so"], "answer": beside}] * 1100
    (tmp_path / "records").write_text("\n".join(map(json.dumps, [row] * 1050 + rows)))
    file = RowFile.detect(tmp_path / "records")
    found = ConversationLayout.detect(file, {}).parse_row(row)
    assert found.choice == (label, str(options["AB".index(label)]))


def test_ambiguous_zero_or_one_based_labels_are_rejected(tmp_path: Path) -> None:
    row = {"question": "Why?", "options": ["so", "not so", "Smith"], "answer": 1}
    with pytest.raises(InvalidInputError, match="0 or 1"):
        convert_row(tmp_path, row, CHAT)


def test_options_may_be_columns_with_one_based_labels(tmp_path: Path) -> None:
    row = {"question": "Why?", "opa": "so", "opb": "not so", "opc": "", "cop": 2}
    assert convert_row(tmp_path, row, LETTER_CHOICES, "options=opa,opb,opc", "answer=cop")["label"] == "B"


def test_options_can_be_pairs_of_key_and_value(tmp_path: Path) -> None:
    """As BigBio writes them."""
    options = [{"key": "B", "value": "tea"}, {"key": "A", "value": "rest"}]
    row = {"question": "What helps?", "options": options, "answer": "tea"}
    assert convert_row(tmp_path, row, LETTER_CHOICES)["label"] == "B"


def test_keys_of_options_can_be_numbers(tmp_path: Path) -> None:
    options = [{"key": 1, "value": "tea"}, {"key": 2, "value": "rest"}]
    row = {"question": "What helps?", "options": options, "answer": "rest"}
    assert convert_row(tmp_path, row, LETTER_CHOICES)["label"] == "B"


@pytest.mark.parametrize(("written", "label"), [("yes.", "Yes"), (" NO", "no"), ("aa", "aa"), ("Aa", "Aa")])
def test_labels_are_case_insensitive(tmp_path: Path, written: str, label: str) -> None:
    data = ChoicesData(kind="choices", max_tokens=100, labels=("Yes", "no", "Aa", "aa"))
    assert convert_row(tmp_path, {"text": "Why?", "label": written}, data)["label"] == label
    with pytest.raises(InvalidRecordError, match="label"):
        convert_row(tmp_path, {"text": "Why?", "label": "AA"}, data)


def test_options_in_lettered_columns_are_detected(tmp_path: Path) -> None:
    row = {"question": "Why?", "B": "not so", "A": "so", "answer": "B"}
    assert convert_row(tmp_path, row, LETTER_CHOICES) == {
        "text": "Question: Why?\nOptions:\nA. so\nB. not so",
        "label": "B",
    }


def test_unused_columns_are_reported(tmp_path: Path) -> None:
    file = tmp_path / "records"
    file.write_text(json.dumps({"": 0, "text": "A note.", "question": "Why?", "answer": "So.", "id": 1}))
    assert str(ConversationLayout.detect(RowFile.detect(file), {})).endswith("not used: text, id")


def test_choices_task_has_one_system_message_for_all_records(tmp_path: Path) -> None:
    asked = {
        "messages": [BRIEF[0] | {"role": "developer"}, MESSAGES[0], {"role": "assistant", "content": "yes"}]
    }
    assert convert_row(tmp_path, asked, WORD_CHOICES) == {"text": "Why?", "label": "yes"}
    with pytest.raises(InvalidRecordError, match="system prompt"):
        convert_row(tmp_path, asked, LETTER_CHOICES)
    with pytest.raises(InvalidRecordError, match="exactly one user"):
        convert_row(tmp_path, {"messages": MESSAGES * 2}, WORD_CHOICES)


@pytest.mark.parametrize(
    ("row", "reason"),
    [
        ({"question": "Smith", "answer": None}, "completion: empty"),
        ({"question": " ", "answer": "Smith"}, "prompt: empty"),
        ({"question": {"name": "Smith"}, "answer": "x"}, "neither text"),
        ({"question": "Smith", "answer": "C", "options": ["a", "b"]}, "matches none"),
        ({"question": "Smith", "answer": "3", "options": ["a", "b"]}, "matches none"),
        ({"question": "Smith", "answer": "A", "options": "Smith"}, "options: not a list"),
        ({"question": "Smith", "answer": "C", "options": {"A": "a", "C": "c"}}, "letter is missing"),
        ({"question": "Smith\ud800", "answer": "x"}, "Unicode"),
        ({"messages": ["Smith"]}, "not a list"),
        ({"messages": [{"role": "system", "content": ""}]}, "messages: empty"),
        ({"messages": "[{'role': 'user'} {'role': 'Smith'}]"}, "must contain JSON"),
        ({"question": "Smith", "answer": "A", "options": "['a' 'b']"}, "options: not a list"),
        ({"instruction": "x", "output": "y", "history": ["Smith"]}, "pairs"),
    ],
)
def test_invalid_row_is_rejected_without_quoting_it(tmp_path: Path, row: Any, reason: str) -> None:
    with pytest.raises(InvalidRecordError, match=reason) as refusal:
        convert_row(tmp_path, row, CHAT)
    assert "Smith" not in str(refusal.value)


def test_exact_column_name_wins_over_a_case_insensitive_match(tmp_path: Path) -> None:
    row = {"question": "Why?", "answer": "So.", "Answer": "other"}
    assert convert_row(tmp_path, row, CHAT) == {"messages": MESSAGES}
    assert convert_row(tmp_path, row, CHAT, "answer=Answer")["messages"][1]["content"] == "other"


def test_fields_may_be_nested(tmp_path: Path) -> None:
    row = {"id": 1, "note": {"asked": {"Text": "Why?"}, "said": "So."}}
    assert convert_row(tmp_path, row, CHAT, "prompt=note.asked.text", "answer=note.said") == {
        "messages": MESSAGES
    }


def test_file_with_mixed_layouts_is_read_completely(tmp_path: Path) -> None:
    rows: list[dict[str, Any]] = [
        {"messages": MESSAGES, "text": "other"},
        {"prompt": "Why?", "completion": "So."},
        {"conversations": [{"from": "human", "value": "Why?"}, {"from": "gpt", "value": "So."}]},
        {"instruction": "Why?", "input": "", "output": "So."},
        {"Question": "Why?", "Answer": "So.", "label": "why"},
        {"question": "Why?", "answer": "So."},
        {"text": "Why?", "response": "So."},
    ]
    names = dict.fromkeys(name for row in rows for name in row)
    # Both as they are and as pandas writes them, with every column in every row.
    for written in (rows, [dict.fromkeys(names) | row for row in rows]):
        (tmp_path / "records").write_text("\n".join(map(json.dumps, written * 200)))
        file = RowFile.detect(tmp_path / "records")
        layout = ConversationLayout.detect(file, {})
        assert str(layout).startswith("mixed formats")
        for row in written:
            assert json.loads(layout.parse_row(row).to_json_line(CHAT)) == {"messages": MESSAGES}
        # A column that accompanies the completion in other rows does not replace a missing one.
        with pytest.raises(InvalidRecordError, match="completion: empty"):
            layout.parse_row({"question": "Why?", "label": "why"})


def test_column_mapping_accepts_aliases(tmp_path: Path) -> None:
    assert convert_row(tmp_path, {"a": "Why?", "b": "So."}, CHAT, "text=a", "label=b") == {
        "messages": MESSAGES
    }


@pytest.mark.parametrize(
    "row", [{"data": [{"text": "Smith"}]}, {"text": {"0": "Smith"}, "label": {"0": "x"}}]
)
def test_table_in_a_single_object_is_not_a_record(tmp_path: Path, row: Any) -> None:
    with pytest.raises(InvalidInputError, match="one JSON object") as refusal:
        convert_row(tmp_path, row, CHAT)
    assert "Smith" not in str(refusal.value)


def test_error_explains_why_a_table_has_no_records(tmp_path: Path) -> None:
    for text, reason in (("a,b\n1,2,Smith\n", "more fields"), ("a,b\n", "only a header")):
        (tmp_path / "records").write_text(text)
        with pytest.raises(InvalidInputError, match=reason):
            ConversationLayout.detect(RowFile.detect(tmp_path / "records"), {})


def test_unknown_columns_need_an_explicit_mapping(tmp_path: Path) -> None:
    row = {"Smith": "x", "note": "y"}
    with pytest.raises(InvalidInputError, match="--column prompt=NAME") as refusal:
        convert_row(tmp_path, row, CHAT, beside=row)
    assert "Smith" not in str(refusal.value)
    with pytest.raises(InvalidInputError, match="no column 'Frage'"):
        convert_row(tmp_path, {"a": "x", "b": "y"}, CHAT, "prompt=Frage")
    for option in ("prompt", "diagnosis=a", "prompt="):
        with pytest.raises(InvalidInputError, match=r"ROLE=NAME|NAME=VALUE"):
            convert_row(tmp_path, row, CHAT, option)


@pytest.mark.parametrize("column", ["patient_id", "Patient ID", "PatientID"])
def test_the_patient_column_is_found_in_any_spelling(tmp_path: Path, column: str) -> None:
    (file := tmp_path / "notes.csv").write_text(f"{column},question,answer\n7,Why?,So.\n")
    assert ConversationLayout.detect(RowFile.detect(file), {}).columns["patient"] == (column,)
