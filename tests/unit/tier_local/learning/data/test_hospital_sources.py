"""Hospitals' exports: FHIR, Parquet parts, Excel, label sets, raw notes, and further fields of messages."""

import json
from base64 import b64encode
from pathlib import Path
from typing import Any

import openpyxl
import pyarrow
import pyarrow.parquet
import pytest

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.layout import parse_assignments
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.kinds.language.chat_templates import split_reasoning
from tier_local.learning.kinds.language.layouts import Conversation, ConversationLayout


def parse(folder: Path, row: dict[str, Any], *columns: str) -> tuple[ConversationLayout, Conversation]:
    (path := folder / "rows").write_text(f"{json.dumps(row)}\n" * 2)
    layout = ConversationLayout.detect(file := RowFile.detect(path), parse_assignments(columns, "--column"))
    fields = next(file.rows()).fields
    assert isinstance(fields, dict)
    return layout, layout.parse_row(fields)


def document(content_type: str, data: bytes) -> dict[str, Any]:
    return {
        "resourceType": "DocumentReference",
        "subject": {"reference": "https://fhir.example/Patient/17"},
        "type": {"coding": [{"display": "Discharge"}]},
        "context": {"encounter": []},
        "content": [{"attachment": {"contentType": content_type, "data": b64encode(data).decode()}}],
    }


def chat(**fields: object) -> dict[str, Any]:
    return {
        "messages": [{"role": "user", "content": "Why?"}, {"role": "assistant", "content": "So.", **fields}]
    }


def test_fhir_attachment_is_decoded_unless_it_is_binary(tmp_path: Path) -> None:
    columns = ("prompt=content.0.attachment.data", "completion=type.coding.0.display")
    _, parsed = parse(tmp_path, document("text/plain; charset=latin-1", b"\xd6dem"), *columns)
    assert ([turn["content"] for turn in parsed.turns], parsed.patient) == (["Ödem", "Discharge"], "17")
    with pytest.raises(InvalidRecordError):
        parse(tmp_path, document("application/pdf", b"%PDF"), *columns)


def test_parquet_parts_keep_their_partition_and_later_columns(tmp_path: Path) -> None:
    for person, row in (("007", {"text": "a"}), ("008", {"text": "b", "label": "x"})):
        (folder := tmp_path / f"person_id={person}").mkdir()
        pyarrow.parquet.write_table(pyarrow.Table.from_pylist([row]), folder / "part-0")
    (tmp_path / "_SUCCESS").touch()
    assert [row.fields for row in RowFile.detect(tmp_path).rows()] == [
        {"text": "a", "label": None, "person_id": "007"},
        {"text": "b", "label": "x", "person_id": "008"},
    ]
    (tmp_path / "_delta_log").mkdir()
    with pytest.raises(InvalidInputError):
        list(RowFile.detect(tmp_path).rows())


def test_workbook_is_read_unless_a_sheet_would_be_lost(tmp_path: Path) -> None:
    book, file = openpyxl.Workbook(), tmp_path / "upload"
    for cells in (["text", "label"], ["a\nb", 3], [], ["c", "#N/A"]):
        book.active.append(cells)
    other = book.create_sheet()
    book.save(file)
    rows = {row.number: row.fields for row in RowFile.detect(file).rows()}
    assert rows == {2: {"text": "a\nb", "label": 3}, 4: {"text": "c", "label": None}}
    other.append(["more"])
    book.save(file)
    with pytest.raises(InvalidInputError):
        list(RowFile.detect(file).rows())


@pytest.mark.parametrize("codes", [["I10", "E11.9"], "I10, E11.9, I10", '["E11.9", "I10"]'])
def test_order_of_a_label_set_does_not_matter(tmp_path: Path, codes: object) -> None:
    columns = () if isinstance(codes, list) else ("labels=label",)
    assert parse(tmp_path, {"text": "a", "label": codes}, *columns)[1].turns[1]["content"] == "E11.9; I10"


@pytest.mark.parametrize("codes", [[0, 1, 0], "{I10,E11}", "['I10' 'E11']", ";", None])
def test_label_set_that_could_be_misread_is_refused(tmp_path: Path, codes: object) -> None:
    with pytest.raises(InvalidRecordError):
        parse(tmp_path, {"text": "a", "codes": codes}, "labels=codes")


@pytest.mark.parametrize("identifier", [7, 7.0, "7.0", "0007", "Patient/7/_history/2"])
def test_patient_is_the_same_in_every_kind_of_export(tmp_path: Path, identifier: object) -> None:
    assert parse(tmp_path, {"text": "a", "mrn": identifier})[1].patient == "7"


def test_text_is_a_raw_note_only_if_no_column_could_be_its_completion(tmp_path: Path) -> None:
    assert parse(tmp_path, {"text": "a", "mrn": 1})[0].columns.keys() == {"note", "patient"}
    with pytest.raises(InvalidInputError):
        parse(tmp_path, {"text": "a", "diagnosis": "b"})


@pytest.mark.parametrize("fields", [{"tool_calls": [{}]}, {"role": "tool"}, {"weight": 0}, {"weight": 2}])
def test_message_that_would_be_learnt_wrongly_is_refused(tmp_path: Path, fields: dict[str, object]) -> None:
    with pytest.raises(InvalidRecordError):
        parse(tmp_path, chat(**fields))


def test_reasoning_is_kept_and_other_fields_are_reported(tmp_path: Path) -> None:
    layout, parsed = parse(tmp_path, chat(reasoning_content="Hm.", weight=1, tool_calls=None, author="Zyx"))
    assert split_reasoning(parsed.turns[1]["content"]) == ("Hm.", "So.")
    assert layout.unused == ("messages.author",)
