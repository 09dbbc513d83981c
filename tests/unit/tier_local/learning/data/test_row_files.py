"""Row files give the same rows in every format, encoding and compression."""

import bz2
import csv
import gzip
import io
import json
import lzma
import random
import struct
import zipfile
from collections.abc import Callable
from itertools import accumulate
from pathlib import Path
from typing import Any

import pyarrow
import pyarrow.feather
import pyarrow.parquet
import pytest

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.row_files import RowFile

ROWS = [
    {"Frage": 'Wie viel „Examplin"?', "Antwort": "Zwei; früh, spät"},
    {"Frage": "Zeile eins\nZeile zwei", "Antwort": "größer, 5 €"},
]


def json_lines(end: str = "\n") -> str:
    return "".join(json.dumps(row, ensure_ascii=False) + end for row in ROWS)


def table(separator: str, end: str = "\r\n") -> str:
    text = io.StringIO(newline="")
    writer = csv.DictWriter(text, ROWS[0], delimiter=separator, lineterminator=end)
    writer.writeheader()
    writer.writerows(ROWS)
    return text.getvalue()


def zipped(data: bytes, **beside: bytes) -> bytes:
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, content in {"__MACOSX/._notes": b"\0", "notes": data, **beside}.items():
            archive.writestr(name, content)
    return packed.getvalue()


def zstd(data: bytes) -> bytes:
    packed: bytes = pyarrow.compress(data, codec="zstd", asbytes=True)
    return packed


def read_fields(folder: Path, data: bytes) -> list[Any]:
    """Return each row's fields or error, from a file without a telling extension."""
    (folder / "records").write_bytes(data)
    return [row.fields for row in RowFile.detect(folder / "records").rows()]


@pytest.mark.parametrize(
    "text",
    [
        json_lines(),
        json_lines("\r\n"),
        "\n" + json_lines("\n\n"),
        json.dumps(ROWS),
        json.dumps(ROWS, indent=2, ensure_ascii=False),
        table(","),
        table(";"),
        table("\t"),
        table(",", "\n"),
        "sep=;\r\n" + table(";"),
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_every_format_in_every_encoding(tmp_path: Path, text: str, encoding: str) -> None:
    assert read_fields(tmp_path, text.encode(encoding)) == ROWS


@pytest.mark.parametrize("encoding", ["cp1252", "mac_roman", "utf-16-le"])
@pytest.mark.parametrize("plain_rows", [0, 1100])
def test_another_encoding_is_refused(tmp_path: Path, encoding: str, plain_rows: int) -> None:
    text = "text;label\n" + f"{'a dry cough ' * 90};none\n" * plain_rows + "Größe;yes\n"
    with pytest.raises(InvalidInputError, match="as UTF-8"):
        read_fields(tmp_path, text.encode(encoding))


@pytest.mark.parametrize("pack", [gzip.compress, bz2.compress, lzma.compress, zstd, zipped])
def test_compressed_files_are_read_transparently(tmp_path: Path, pack: Callable[[bytes], bytes]) -> None:
    assert read_fields(tmp_path, pack(table(";").encode("utf-16"))) == ROWS
    with pytest.raises(InvalidInputError, match="damaged"):
        read_fields(tmp_path, pack(json_lines().encode())[:-12])


def test_parquet(tmp_path: Path) -> None:
    file = tmp_path / "records"
    pyarrow.parquet.write_table(pyarrow.Table.from_pylist(ROWS), file)
    assert [row.fields for row in RowFile.detect(file).rows()] == ROWS
    pyarrow.parquet.write_table(pyarrow.table({"a": [b"zwei"], "b": [[{"c": "früh".encode()}]]}), file)
    assert [row.fields for row in RowFile.detect(file).rows()] == [{"a": "zwei", "b": [{"c": "früh"}]}]
    damaged = bytearray(file.read_bytes())
    damaged[-60:-8] = bytes(52)
    with pytest.raises(InvalidInputError, match="damaged"):
        read_fields(tmp_path, bytes(damaged))


def test_archives_of_several_files_and_workbooks_are_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidInputError, match="several files"):
        read_fields(tmp_path, zipped(b"a,b", other=b""))
    with pytest.raises(InvalidInputError, match="as CSV"):
        read_fields(tmp_path, zipped(b"", **{"[Content_Types].xml": b""}))


def test_feather(tmp_path: Path) -> None:
    file = tmp_path / "records"
    pyarrow.feather.write_feather(pyarrow.Table.from_pylist(ROWS), file)
    assert [row.fields for row in RowFile.detect(file).rows()] == ROWS


def test_files_saved_by_the_datasets_library(tmp_path: Path) -> None:
    stream = io.BytesIO()
    table = pyarrow.Table.from_pylist(ROWS)
    with pyarrow.ipc.new_stream(stream, table.schema) as writer:
        writer.write_table(table)
    assert read_fields(tmp_path, stream.getvalue()) == ROWS
    with pytest.raises(InvalidInputError, match="damaged"):
        read_fields(tmp_path, stream.getvalue()[:-80])
    ends = struct.pack("<3i", 0, *accumulate(len(row["Frage"].encode()) for row in ROWS))
    assert stream.getvalue().count(ends) == 1
    with pytest.raises(InvalidInputError, match="damaged"):
        read_fields(tmp_path, stream.getvalue().replace(ends, ends[:-4] + b"\xff\xff\xff\x7f"))


def test_unrepresentable_timestamp_is_reported(tmp_path: Path) -> None:
    never = pyarrow.array([(1 << 63) - 1], pyarrow.timestamp("us"))
    pyarrow.parquet.write_table(pyarrow.table({"a": ["b"], "until": never}), tmp_path / "records")
    with pytest.raises(InvalidInputError, match="timestamp"):
        list(RowFile.detect(tmp_path / "records").rows())


def test_malformed_row_does_not_affect_other_rows(tmp_path: Path) -> None:
    lines = ['{"a": 1}', '{"a": ', "[1]", "[" * 100_000, '{"a": 2}']
    first, *broken, last = read_fields(tmp_path, "\n".join(lines).encode())
    assert (first, last) == ({"a": 1}, {"a": 2})
    assert [type(fault) for fault in broken] == [InvalidRecordError] * 3
    table = 'a,b\n1,2\n"x" y,2\n1\n1,2,3\n"3\n3",4\n'
    found = read_fields(tmp_path, table.encode())
    assert [fields for fields in found if isinstance(fields, dict)] == [
        {"a": "1", "b": "2"},
        {"a": "3\n3", "b": "4"},
    ]
    assert len(found) == 5


def test_null_markers_in_a_table_are_missing_values(tmp_path: Path) -> None:
    assert read_fields(tmp_path, b"a;b\nNULL;None\nnan;N/A\n") == [
        {"a": None, "b": "None"},
        {"a": None, "b": "N/A"},
    ]


def test_trailing_empty_fields_are_ignored(tmp_path: Path) -> None:
    assert read_fields(tmp_path, b"a;b\n1;2;;\n") == [{"a": "1", "b": "2"}]


def test_every_line_swallowed_by_an_unclosed_quote_is_counted(tmp_path: Path) -> None:
    found = read_fields(tmp_path, b'"a",b\n"1,2\n3,4\n5,"6"\n7,8\n')
    assert [type(fields) for fields in found] == [InvalidRecordError] * 3 + [dict]


def test_nul_in_a_table_is_not_part_of_its_text(tmp_path: Path) -> None:
    found = read_fields(tmp_path, b"text,label\n" + b"Does tea help?,no\n" * 9 + b"Does rest?,yes\0\0\n")
    assert found[8:] == [{"text": "Does tea help?", "label": "no"}, {"text": "Does rest?", "label": "yes"}]


def test_row_numbers_are_line_numbers(tmp_path: Path) -> None:
    (tmp_path / "records").write_text('a,b\n"1\n1",2\n\n3,4\n')
    assert [row.number for row in RowFile.detect(tmp_path / "records").rows()] == [2, 5]


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "is empty"),
        (b" \n", "is empty"),
        (b"PK\x03\x04rest", "damaged"),
        (b"\xd0\xcf\x11\xe0rest", "as CSV"),
        (b"\x89PNG\0\0\0\0", "a text file"),
        (random.Random(1).randbytes(9999), "a text file"),
        (b'[{"a": 1}, {"a": ', "from record 2 on"),
        (gzip.compress(b"PAR1", mtime=0), "unpack it"),
        (b'"a",b\n"1,2\n' + b"1,2\n" * 200, "quotation mark in line 2"),
        (b'[{"a": 1}]\n[{"a": 2}]', "extra data"),
        (b'```json\n{"a": 1}\n```', "code fence"),
        (b"a,b,c\n1,2,3\na,b,d\n4,5,6", "other columns"),
        (b"a,b,b,,\n1,2,3,,", "same name"),
    ],
)
def test_unsupported_file_is_rejected(tmp_path: Path, data: bytes, reason: str) -> None:
    with pytest.raises(InvalidInputError, match=reason):
        read_fields(tmp_path, data)


def test_large_json_array_is_read_in_chunks(tmp_path: Path) -> None:
    rows = [{"text": "x" * 50_000, "number": number} for number in range(60)]
    assert read_fields(tmp_path, json.dumps(rows, indent=1).encode()) == rows


@pytest.mark.parametrize("layout", ["{}\n{}\n", "[{}, {}]"])
@pytest.mark.parametrize("row", ['{"dose": 1, "dose": 2}', '{"completion": [{"dose": 1, "dose": 2}]}'])
def test_row_that_repeats_a_key_is_rejected(tmp_path: Path, layout: str, row: str) -> None:
    rejected, following = read_fields(tmp_path, layout.format(row, '{"dose": 3}').encode())
    assert isinstance(rejected, InvalidRecordError)
    assert following == {"dose": 3}


@pytest.mark.parametrize("start", [b"id,text\n1,", b'id,text\n1,"', b'{"text": "', b'[{"text": "'])
def test_a_line_beyond_the_limit_is_refused_without_reading_it_all(tmp_path: Path, start: bytes) -> None:
    # Reading on would find the file truncated.
    packed = gzip.compress(start) + gzip.compress(b"a" * 2**20) * 20
    with pytest.raises(InvalidInputError, match="16,777,216 characters"):
        read_fields(tmp_path, packed[:-9])


def test_a_workbook_with_a_huge_cell_is_refused(tmp_path: Path) -> None:
    parts = {"xl/workbook.xml": b"", "xl/sharedStrings.xml": b"<si><t>" + b"a" * (18 << 20)}
    with pytest.raises(InvalidInputError, match="a cell of more than"):
        read_fields(tmp_path, zipped(b"", **parts))


def test_a_row_may_begin_with_a_missing_value_before_a_comma_and_a_space(tmp_path):
    (file := tmp_path / "rows.csv").write_text("age, sex\n" + "61, F\n" * 9 + "NA, M\n")
    assert list(RowFile.detect(file).rows())[-1].fields == {"age": None, "sex": "M"}
