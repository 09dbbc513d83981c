"""Seeded random tables give the same records in every format and dialect, and no row gets another's text."""

import csv
import datetime
import gzip
import io
import json
import random
import unicodedata

import openpyxl
import pandas as pd
import pyarrow
import pyarrow.parquet
import pytest

from contracts.task.data import ChatData, ModuleData
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.dictionary_check import DictionaryCheck
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.tables import open_tables
from tier_local.learning.kinds.fields import FieldLayout
from tier_local.learning.kinds.language.layouts import ConversationLayout

SEEDS = range(8)
WORDS = ["cough", "fièvre", "œdème", "größer", "Пациент", "no", "pain,", "mild;", "a|b", "5 mg", "120/80"]
QUOTING_WORDS = ['"dizzy"', '2"', "then\nlater", "\n\nPlan:", "x\ty"]
CHAT = ChatData(kind="chat", max_tokens=100)
TABLE = ModuleData.model_validate_json(
    json.dumps(
        {
            "kind": "tabular-classification",
            "inputs": ["urine_ml", "ward", "seen"],
            "target": "completion",
            "labels": ["fièvre", "None"],
            "dictionary": {
                "urine_ml": {"type": "number", "decimalChar": ","},
                "ward": {"type": "string", "categories": ["038", "médecine"]},
            },
        }
    )
)


def draw_note(generator, words):
    return " ".join(["Has", *generator.choices(words, k=generator.randint(1, 9)), "today"])


def draw_table(generator, words=WORDS + QUOTING_WORDS):
    draws = {
        "mrn": lambda: generator.randrange(10_000, 10_040),
        "prompt": lambda: draw_note(generator, words),
        "completion": lambda: generator.choice(["fièvre", "None"] * 4 + [None]),
        "urine_ml": lambda: generator.choice([generator.randrange(30_000) / 4] * 5 + [None]),
        "ward": lambda: generator.choice(["038", "médecine", None]),
        "seen": lambda: datetime.date(2025, 1, 1) + datetime.timedelta(generator.randrange(300)),
    }
    names = generator.sample(list(draws), len(draws))
    return [{name: draws[name]() for name in names} for _ in range(30)]


def respell(generator, rows):
    """Return the rows as text, in one exporter's spelling of missing values, accents and numbers."""
    missing, form = generator.choice(["", "NULL", "NA", "\\N", "#N/A"]), generator.choice(["NFC", "NFD"])
    formats = {
        "mrn": generator.choice(["{}", "{:08d}", "'{:08d}", "{}.0", '="{:07d}"']).format,
        "urine_ml": generator.choice([str, lambda x: f"{x:,}".replace(",", "\xa0").replace(".", ",")]),
    }
    return [
        {
            name: missing if cell is None else unicodedata.normalize(form, formats.get(name, str)(cell))
            for name, cell in row.items()
        }
        for row in rows
    ]


def lay_out(generator, rows):
    """Return lines of cells, perhaps with a title and with the header repeated."""
    header, body = list(rows[0]), [list(row.values()) for row in rows]
    top = generator.choice([[], [["Stays of 2025"], []], [["Report"], ["Exported by", "ward 3"]]])
    return [*top, header, *body[:12], *generator.choice([[], [header], [*top, header]]), *body[12:]]


def write_csv(generator, rows, path):
    options = {
        "delimiter": generator.choice(",;\t|"),
        "quoting": generator.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL]),
        "lineterminator": generator.choice(["\n", "\r\n"]),
    }
    csv.writer(text := io.StringIO(), **options).writerows(lay_out(generator, respell(generator, rows)))
    data = text.getvalue().encode(generator.choice(["utf-8", "utf-8-sig", "utf-16"]))
    path.write_bytes(generator.choice([bytes, gzip.compress])(data))
    return path


def write_workbook(generator, rows, path):
    book = openpyxl.Workbook()
    for cells in lay_out(generator, rows):
        # Excel would have saved the value of ="007" with it.
        book.active.append([cell.strip('="') if str(cell).startswith("=") else cell for cell in cells])
    book.save(path)
    return path


def write_json(generator, rows, path):
    lines = [json.dumps(row, default=str, ensure_ascii=generator.random() < 0.5) for row in rows]
    path.write_text(generator.choice(["\n".join(lines), f"[{','.join(lines)}]"]), "utf-8")
    return path


def write_parquet(generator, rows, path):
    pyarrow.parquet.write_table(pyarrow.Table.from_pylist(rows), path)
    return path


def read_records(data):
    """Return each row as a conversation and as a table's record; None where it is rejected."""
    (file,) = open_tables(data)
    chat, records = ConversationLayout.detect(file, {}), []
    for row in chat.read(file):
        try:
            conversation = chat.parse_row(row.require_fields())
            records.append((conversation.patient, conversation.to_json_line(CHAT)))
        except InvalidRecordError:
            records.append(None)
    rows = DictionaryCheck(TABLE, {}).read(file, FieldLayout.detect(file, TABLE, {}))
    return records, [row.fields for row in rows]


@pytest.mark.parametrize("seed", SEEDS)
def test_a_table_gives_the_same_records_however_it_is_saved(tmp_path, seed):
    generator, path = random.Random(seed), tmp_path / "upload"
    expected = read_records(rows := draw_table(generator))
    assert [each and each[0] for each in expected[0]] == [
        row["completion"] and str(row["mrn"]) for row in rows
    ]
    assert [each["urine_ml"] for each in expected[1]] == [row["urine_ml"] for row in rows]
    for _ in range(6):
        assert read_records(write_csv(generator, rows, path)) == expected
    for table in (rows, respell(generator, rows)):
        for write in (write_workbook, write_json, write_parquet):
            assert read_records(write(generator, table, path)) == expected
        assert read_records(pd.DataFrame(table)) == expected


def write_unquoted(path, rows, separator):
    path.write_text(
        "\n".join(separator.join(map(str, cells)) for cells in [rows[0], *map(dict.values, rows)])
    )
    return [row.fields for row in open_tables(path)[0].rows()]


def draw_notes(generator, names):
    draws = {"mrn": 1000, "day": 20250100}
    return [
        {name: str(draws[name] + at) if name in draws else draw_note(generator, WORDS[:6]) for name in names}
        for at in range(60)
    ]


@pytest.mark.parametrize("separator", ",;\t|")
@pytest.mark.parametrize("seed", SEEDS)
def test_an_export_without_quoting_keeps_its_quotation_marks(tmp_path, seed, separator):
    generator = random.Random(seed)
    rows = draw_notes(generator, generator.sample(["mrn", "text", "day"], 3))
    first, last = sorted(generator.sample(range(60), 2))
    rows[first]["text"], rows[last]["text"] = (
        '"I cannot sleep',
        generator.choice(['about 2"', 'a "b" c', "a"]),
    )
    assert write_unquoted(tmp_path / "notes", rows, separator) == rows


@pytest.mark.parametrize("separator", ",\t")
def test_stray_quotation_marks_in_a_quoted_file_reject_the_rows_between_them(tmp_path, separator):
    rows = draw_notes(random.Random(0), ["mrn", "text"])
    for row in rows[:10]:
        row["text"] = f'"a{separator} b"'
    rows[20]["text"], rows[23]["text"] = '"I cannot sleep', 'about 2"'
    found = write_unquoted(tmp_path / "notes", rows, separator)
    assert [at for at, each in enumerate(found) if isinstance(each, InvalidRecordError)] == [20, 21, 22, 23]
    assert found[24:] == rows[24:]


@pytest.mark.parametrize("separator", ",\t|")
@pytest.mark.parametrize("seed", SEEDS)
def test_a_note_with_an_unquoted_line_break_is_never_kept_in_part(tmp_path, seed, separator):
    generator = random.Random(seed)
    rows = draw_notes(
        generator, generator.choice([["mrn", "text"], ["mrn", "day", "text"], ["mrn", "text", "day"]])
    )
    for row in generator.sample(rows, 15):
        row["text"] += generator.choice(["\nfever", "\n\nfever\nor pain", "\nfever, mild", "\n1200"])
    found = write_unquoted(tmp_path / "notes", rows, separator)
    assert [each for each in found if isinstance(each, dict)] == [
        row for row in rows if "\n" not in row["text"]
    ]
    assert any("line break" in str(each) for each in found)


@pytest.mark.parametrize("separator", [",", ";", "\t", ", "])
@pytest.mark.parametrize("names", [["name", "text"], ["text", "name"]])
@pytest.mark.parametrize("last", [21, 40])
def test_stray_quotation_marks_join_no_rows_without_a_numeric_column(tmp_path, separator, names, last):
    rows = draw_notes(random.Random(0), names)
    rows[20]["text"], rows[last]["text"] = '"I cannot sleep', 'about 2"'
    assert write_unquoted(tmp_path / "notes", rows, separator) == rows


@pytest.mark.parametrize("line", ["2019, stent", "2019,stent"])
@pytest.mark.parametrize("first", ["mrn", "name"])
@pytest.mark.parametrize("every", [1, 7])
def test_a_quoted_notes_lines_never_become_rows(tmp_path, line, first, every):
    rows = draw_notes(random.Random(0), [first, "text"])
    for row in rows[::every]:
        row["text"] += f"\n{line}\n{line}"
    pd.DataFrame(rows).to_csv(tmp_path / "notes", index=False)
    found = [row.fields for row in open_tables(tmp_path / "notes")[0].rows()]
    # Without the space, nothing tells such a line from a row.
    expected = [row for row in rows if "2019,stent" not in row["text"]]
    assert [each for each in found if isinstance(each, dict)] == expected
    assert all("quotation marks join" in str(each) for each in found if not isinstance(each, dict))


@pytest.mark.parametrize("quoting", [csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
@pytest.mark.parametrize("separator", ",\t")
@pytest.mark.parametrize("first", ["mrn", "name"])
@pytest.mark.parametrize("other", ["\nfever", ' of 2"'])
def test_a_file_that_escapes_its_texts_loses_no_row(tmp_path, quoting, separator, first, other):
    rows, path = draw_notes(random.Random(0), [first, "text"]), tmp_path / "notes"
    for row in rows[:3]:
        row["text"] += other
    rows[20]["text"] += f"\n2019{separator}stent" * 3
    pd.DataFrame(rows).to_csv(path, sep=separator, quoting=quoting, index=False)
    assert [row.fields for row in open_tables(path)[0].rows()] == rows
    # One mark without its escape shows that the others may be stray too.
    path.write_text(f'{path.read_text()}1060{separator}a cut of 2" or more')
    assert rows[20] not in [row.fields for row in open_tables(path)[0].rows()]


@pytest.mark.parametrize("compression", ["zstd", "none"])
def test_a_huge_parquet_cell_is_refused(tmp_path, monkeypatch, compression):
    monkeypatch.setattr("tier_local.learning.data.readers.arrow._MAX_ROW_MIB", 1)
    table = pyarrow.table({"mrn": [1, 2], "text": ["short", "a" * (2 << 20)]})
    pyarrow.parquet.write_table(table, tmp_path / "part", compression=compression)
    for path in (tmp_path / "part", tmp_path):
        with pytest.raises(InvalidInputError, match="unpack to 2 MiB" if compression == "zstd" else "row 2"):
            list(open_tables(path)[0].rows())


def test_rows_with_spaces_after_their_commas_are_not_joined(tmp_path):
    rows = draw_notes(random.Random(0), ["mrn", "text"])
    rows[20]["text"], rows[23]["text"] = '"I cannot sleep', 'about 2"'
    assert write_unquoted(tmp_path / "notes", rows, ", ") == rows


def test_a_second_header_row_and_a_footer_are_no_records(tmp_path):
    rows = draw_notes(random.Random(0), ["mrn", "text"])
    lines = ["mrn|text", "Record number|The note", *("|".join(row.values()) for row in rows), "(60 rows)"]
    (tmp_path / "notes").write_text("\n".join(lines))
    second, *found = (row.fields for row in open_tables(tmp_path / "notes")[0].rows())
    assert isinstance(second, InvalidRecordError)
    assert found == rows
