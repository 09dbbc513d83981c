"""Tests for reading a hospital's records. Errors never quote record text."""

import json
from pathlib import Path

import pytest

from contracts.task.data import ChatData, ChoicesData
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import Message, Record, read_records

CHOICES = ChoicesData(kind="choices", labels=("a", "b"), max_tokens=8)
CHAT = ChatData(kind="chat", max_tokens=8)
IN_WARDS = ChatData(kind="chat", strata=("heart", "skin"), max_tokens=8)
PATIENT = "patient Smith"


def write(folder: Path, *lines: str) -> Path:
    file = folder / "train.jsonl"
    file.write_text("\n".join(lines) + "\n", encoding="utf-8")
    return file


def user_turn(text: str) -> tuple[Message, ...]:
    return (Message(role="user", content=text),)


def chat_line(*roles: str, content: str = "words", **more: str) -> str:
    return json.dumps({"messages": [{"role": role, "content": content} for role in roles], **more})


def test_records_keep_the_order_of_the_file_and_empty_lines_are_skipped(tmp_path: Path) -> None:
    file = write(tmp_path, '{"text": "one", "label": "b"}', "", '{"label": "a", "text": "zwei ü"}')
    assert read_records(file, CHOICES) == (Record(user_turn("one"), 1), Record(user_turn("zwei ü"), 0))


def test_windows_files_are_accepted(tmp_path: Path) -> None:
    file = tmp_path / "train.jsonl"
    file.write_bytes(b'\xef\xbb\xbf{"text": "one", "label": "b"}\r\n\r\n{"text": "two", "label": "a"}\r\n')
    assert [record.stratum for record in read_records(file, CHOICES)] == [1, 0]


def test_conversations_get_their_stratum_if_the_task_has_strata(tmp_path: Path) -> None:
    file = write(tmp_path, chat_line("system", "user", "assistant", stratum="skin"))
    assert read_records(file, IN_WARDS)[0].stratum == 1
    assert read_records(file, CHAT)[0].stratum == 0


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (f'{{"text": "{PATIENT}", "label": "c"}}', "label: not one"),
        ('{"text": "  ", "label": "a"}', "text: empty"),
        (f'{{"text": "{PATIENT}"}}', "label: Field required"),
        ('{"label": "a"}', "text: Field required"),
        ('{"text": 7, "label": "a"}', "text: Input should be a valid string"),
        (f'{{"text": "x", "label": "a", "{PATIENT}": 1}}', "Extra inputs are not permitted"),
        (f'{{"text": "{PATIENT}", "label": "a"', "not JSON"),
        (f'["{PATIENT}"]', "object"),
        (json.dumps({"text": "x" * (1 << 20), "label": "a"}), "1048576 bytes"),
    ],
)
def test_invalid_line_is_reported_without_quoting_it(tmp_path: Path, line: str, reason: str) -> None:
    file = write(tmp_path, '{"text": "fine", "label": "a"}', line)
    with pytest.raises(InvalidInputError, match="line 2") as refusal:
        read_records(file, CHOICES)
    assert reason in str(refusal.value)
    assert "Smith" not in str(refusal.value)


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (chat_line("user"), "at least 2"),
        (chat_line("user", "user"), "alternate"),
        (chat_line("system", "assistant"), "alternate"),
        (chat_line("user", "assistant", "user"), "alternate"),
        (chat_line("user", "assistant", content=" "), "message is empty"),
        (chat_line("user", "doctor"), "messages/role"),
        (chat_line("user", "assistant"), "stratum: not one"),
        (chat_line("user", "assistant", stratum=PATIENT), "stratum: not one"),
    ],
)
def test_invalid_conversation_is_reported_without_quoting_it(tmp_path: Path, line: str, reason: str) -> None:
    with pytest.raises(InvalidInputError, match="line 1") as refusal:
        read_records(write(tmp_path, line), IN_WARDS)
    assert reason in str(refusal.value)
    assert "Smith" not in str(refusal.value)


def test_a_file_that_is_not_utf8_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "train.jsonl"
    file.write_bytes(b'{"text": "\xff", "label": "a"}\n')
    with pytest.raises(InvalidInputError, match="line 1"):
        read_records(file, CHOICES)


def test_an_empty_or_missing_file_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidInputError, match="contains no record"):
        read_records(write(tmp_path, "", ""), CHOICES)
    with pytest.raises(InvalidInputError, match=r"cannot read.*absent\.jsonl"):
        read_records(tmp_path / "absent.jsonl", CHOICES)
