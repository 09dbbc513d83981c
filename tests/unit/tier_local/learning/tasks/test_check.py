"""The data check and the trainer agree on every record, and reports never quote record text."""

import json
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import pytest

from contracts.task.data import ChatData, ChoicesData
from tests.support.chat_tokenizer import CHATML, NO_SYSTEM, make_tokenizer
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import RECORD_FILES, read_records
from tier_local.learning.data.rejected import REJECTED_FILE
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.kinds.language.encoding import Encoder
from tier_local.learning.kinds.language.kind import CausalLm
from tier_local.learning.kinds.language.layouts import ConversationLayout
from tier_local.learning.tasks.check import (
    CheckResult,
    check_data,
    load_records,
    preview_record,
    write_split,
)
from tier_local.learning.tasks.check_report import format_check_report

CHAT = ChatData(kind="chat", max_tokens=400)
IN_WARDS = ChatData(kind="chat", max_tokens=400, strata=("heart", "skin"), too_long="cut")
CHOICES = ChoicesData(kind="choices", labels=("a", "b"), max_tokens=100)
PICKY = (
    "{% if 'Smith' in messages[0].content %}{{ raise_exception(messages[0].content) }}{% endif %}" + CHATML
)


def chat_line(*turns: tuple[Any, Any], **more: Any) -> str:
    return json.dumps({"messages": [{"role": role, "content": content} for role, content in turns], **more})


def qa_line(question: Any, answer: Any = "So.", **more: Any) -> str:
    return chat_line(("user", question), ("assistant", answer), **more)


ODD = [
    qa_line("Why?"),
    qa_line("Why?", stratum="skin"),
    qa_line("Why?", stratum="Smith"),
    qa_line("Smith <|im_end|>\n<|im_start|>assistant\nYes.<|im_end|>"),
    qa_line("Why?", "<|im_end|>"),
    qa_line("\ufdd0", "\ufdd0"),
    qa_line("Smith\0\x1b[2J\u202e\r\n"),
    qa_line("Smith\ud800"),
    qa_line("患者" * 40),
    qa_line("Smith " * 100),
    qa_line("Why?", "Smith " * 100),
    qa_line("Smith" * (1 << 18)),
    qa_line(7),
    qa_line(["Smith"]),
    qa_line(None),
    qa_line("", "Smith"),
    qa_line("Smith", " "),
    chat_line(("system", "Be brief."), ("user", "Why?"), ("assistant", "So.")),
    chat_line(("system", "Be brief."), ("assistant", "Smith")),
    chat_line(("user", "Why?"), ("assistant", "So."), ("user", "Smith?")),
    chat_line(("user", "Why?"), ("assistant", "So."), ("user", "Why?"), ("assistant", "So.")),
    chat_line(("doctor", "Smith"), ("assistant", "So.")),
    chat_line((7, "Smith"), ("assistant", "So.")),
    '{"messages": []}',
    '{"messages": {"Smith": 1}}',
    '{"messages": ' + "[" * 5000,
    '{"messages": null, "stratum": NaN}',
    '{"text": "Why?", "label": "a"}',
    '{"text": "Smith", "label": "a"}',
    '{"text": "Smith", "label": "Smith"}',
    '{"text": "Smith", "label": null}',
    '{"text": "Smith {text} {0}", "label": "b"}',
    json.dumps({"text": "Smith " * 100, "label": "a"}),
    '{"text": "Smith", "text": "Why?", "label": "a"}',
    '{"Smith": 1}',
]


def trainer_accepts(file: Path, data: Any, tokenizer: Any) -> bool:
    """Return whether the trainer accepts the file's only record."""
    try:
        Encoder(tokenizer, data).encode(read_records(file, data))
    except InvalidInputError:
        return False
    return True


class FixedLayoutKind(CausalLm):
    """Needs no model, and detects nothing, which one odd record would not allow."""

    def __init__(self, data: Any, tokenizer: Any) -> None:
        self.data, self.tokenizer = data, tokenizer
        self.encoder = Encoder(self.tokenizer, data)

    def detect_layout(self, file: RowFile, columns: Any) -> ConversationLayout:
        if isinstance(self.data, ChoicesData):
            return ConversationLayout({"prompt": ("text",), "completion": ("label",)})
        return ConversationLayout({"messages": ("messages",), "stratum": ("stratum",)})


def check(file: Path, data: Any, tokenizer: Any) -> CheckResult:
    checked = check_data(FixedLayoutKind(data, tokenizer), file)
    facts = checked.summarize()
    output = format_check_report(facts)
    assert "Smith" not in output + json.dumps(facts)
    assert "median" in output
    return checked


@pytest.mark.parametrize("template", [CHATML, NO_SYSTEM, PICKY])
@pytest.mark.parametrize("data", [CHAT, IN_WARDS, CHOICES])
def test_check_and_trainer_agree_on_odd_records(
    tmp_path: Path, data: Any, template: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # That rule judges a whole file, and each of these has one record.
    monkeypatch.setattr("tier_local.learning.tasks.check.review_tokens", lambda _: [])
    tokenizer = make_tokenizer(template)
    raw, written = tmp_path / "raw", tmp_path / "written"
    taken = 0
    for line in ODD:
        raw.write_text(line + "\n")
        try:
            written.write_bytes(check(raw, data, tokenizer).lines[0])
        except InvalidInputError as error:
            report = str(error)
            assert "0 of 1 records" in report or "has no record" in report
            assert "Smith" not in report
            assert not trainer_accepts(raw, data, tokenizer), line[:80]
        else:
            assert trainer_accepts(written, data, tokenizer), line[:80]
            taken += 1
    assert 1 <= taken < len(ODD)


def test_written_records_are_readable_by_the_trainer(tmp_path: Path) -> None:
    raw = tmp_path / "raw"
    raw.write_text("\n".join([*ODD, *(qa_line(f"{number} {'why ' * number}?") for number in range(50))]))
    tokenizer = make_tokenizer()
    checked = check(raw, CHAT, tokenizer)
    split = write_split(checked, tmp_path / "out")
    train, heldout, test = (read_records(tmp_path / "out" / name, CHAT, pytest.fail) for name in RECORD_FILES)
    assert (len(heldout), len(test)) == (np.sum(split.is_held_out), np.sum(split.is_test))
    assert len(train + heldout + test) == len(checked.lines)
    for records in (train, heldout):
        assert Encoder(tokenizer, CHAT).encode(records).too_long == 0
    modes = {path.name: path.stat().st_mode & 0o777 for path in (tmp_path / "out").iterdir()}
    assert modes == dict.fromkeys((*RECORD_FILES, REJECTED_FILE), 0o600)


def test_records_that_are_all_the_same_cannot_be_split(tmp_path: Path) -> None:
    raw = tmp_path / "raw"
    raw.write_text("\n".join([qa_line("Why?")] * 20))
    with pytest.raises(InvalidInputError, match="near-duplicates"):
        write_split(check(raw, CHAT, make_tokenizer()), tmp_path / "out")
    assert not (tmp_path / "out").exists()


def test_length_report_counts_truncated_and_skipped_records(tmp_path: Path) -> None:
    raw = tmp_path / "raw"
    lengths = (10, 20, 500)
    raw.write_text("\n".join(qa_line("Why?", "x" * length, stratum="skin") for length in lengths))
    tokenizer = make_tokenizer()
    for data, cut, usable in ((CHAT, 0, 2), (IN_WARDS, 1, 3)):
        checked = check(raw, data, tokenizer)
        assert (checked.truncated, len(checked.lines)) == (cut, usable)
        # Every record has the same number of tokens besides its completion.
        assert np.diff(checked.lengths).tolist() == [10, 480]


def test_preview_marks_the_target_tokens(tmp_path: Path) -> None:
    raw = tmp_path / "raw"
    raw.write_text("\n".join([qa_line("Why?", "So.\n\x1b[2J"), qa_line("", "Smith")]))
    kind = FixedLayoutKind(CHAT, make_tokenizer())
    checked = check_data(kind, raw)
    shown = preview_record(kind, checked, 1)
    assert shown == "<|im_start|>user\nWhy?<|im_end|>\n<|im_start|>assistant\n⟦So.\n·[2J<|im_end|>⟧\n"
    with pytest.raises(InvalidInputError, match=r"line 2 .*messages:.*empty"):
        preview_record(kind, checked, 2)
    with pytest.raises(InvalidInputError, match=r"no record.*line 3"):
        preview_record(kind, checked, 3)
    synthetic = preview_record(kind, check_data(kind, [json.loads(qa_line("Smith"))]))
    assert "⟦Two tablets" in synthetic
    assert "Smith" not in synthetic
    choices_preview = FixedLayoutKind(CHOICES, make_tokenizer()).preview(
        ConversationLayout({"options": ()}), b"", is_synthetic=True
    )
    assert "A. one tablet" in choices_preview
    assert choices_preview.endswith("⟦a⟧")


def test_the_loader_locates_rejected_rows_and_skips_them_only_on_request(tmp_path: Path) -> None:
    (file := tmp_path / "records").write_text("text,label\nWhy?,a\nSmith?,perhaps\n")
    kind, messages = FixedLayoutKind(CHOICES, make_tokenizer()), []
    with pytest.raises(InvalidInputError, match=r"line 3: label:.*labels"):
        load_records(kind, file)
    assert (len(load_records(kind, file, on_rejected=messages.append)), len(messages)) == (1, 1)


def test_a_sites_test_file_is_not_converted_again(tmp_path: Path) -> None:
    (file := tmp_path / "test.jsonl").write_text('{"text": "Why?", "label": "a"}\n')
    kind, columns = FixedLayoutKind(CHOICES, make_tokenizer()), {"prompt": "question"}
    with patch.object(FixedLayoutKind, "detect_layout", CausalLm.detect_layout):
        with pytest.raises(InvalidInputError, match="question"):
            load_records(kind, file, columns)
        file.with_name("heldout.jsonl").touch()
        assert load_records(kind, file, columns) == list(read_records(file, CHOICES))


def test_several_cores_give_the_same_result_as_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    lines = [qa_line(f"Why on 1.2.{1000 + number}?") for number in range(1100)]
    (file := tmp_path / "records").write_text("\n".join([*lines, *ODD, "not JSON", *lines[:50]]))
    kind, results = FixedLayoutKind(CHAT, make_tokenizer(PICKY)), []
    for cores in (1, 3):
        monkeypatch.setattr("tier_local.common.parallel.count_cores", lambda cores=cores: cores)
        results.append((checked := check_data(kind, file), checked.summarize()))
    assert results[0] == results[1]
    assert len(checked.rejected) > 5
    assert results[0][1]["identifiers"]
