"""Streaming readers for JSON, CSV, Parquet, Arrow, Excel, FHIR exports, image folders and SQL queries.

Except for `.sql`, the format is detected from the content. Only a few rows are in memory at a time, and only
an image archive's table is decompressed to disk. An unreadable row is yielded as an error that does not quote
it.
"""

import bz2
import codecs
import csv
import gzip
import io
import json
import lzma
import re
import tempfile
import zipfile
import zlib
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import IO, TYPE_CHECKING, Any, Literal, cast

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import NULL_CELLS
from tier_local.learning.data.fhir import decode_attachments
from tier_local.learning.data.image_files import METADATA_FILES, ImageFile, has_images, list_files
from tier_local.learning.data.records import InvalidRecordError, load_json

if TYPE_CHECKING:
    import pyarrow

FileCompression = Literal["gzip", "bzip2", "xz", "zstd", "zip"]
FileFormat = Literal[
    "JSON lines", "JSON array", "CSV", "Parquet", "Arrow", "Excel", "images", "SQL", "in memory"
]

_COMPRESSION_MAGIC: Mapping[bytes, FileCompression] = {
    b"\x1f\x8b": "gzip",
    b"BZh": "bzip2",
    b"\xfd7zXZ\x00": "xz",
    b"\x28\xb5\x2f\xfd": "zstd",
    b"PK\x03\x04": "zip",
}
_FEATHER = b"ARROW1"
_TABLE_MAGIC: Mapping[bytes, FileFormat] = {
    b"PAR1": "Parquet",
    b"\xff\xff\xff\xff": "Arrow",
    _FEATHER: "Arrow",
}
"""Magic bytes of Parquet, Arrow streams (from `datasets`' `save_to_disk`) and Feather files."""
_OLD_WORKBOOK = b"\xd0\xcf\x11\xe0"
_IN_WORKBOOKS = {"[Content_Types].xml", "mimetype"}
_SPLIT_FOLDER = re.compile("train(ing)?|test(ing)?|val(id(ation)?)?|dev", re.IGNORECASE)
_CHUNK_BYTES = 1 << 20
_MAX_CHARACTERS = 1 << 24
"""Maximum length of a row with all its columns. `records.MAX_RECORD_BYTES` limits the part used."""
_MAX_LINES = 100
"""Lines that a CSV row with unbalanced quotes may span before the whole file is rejected."""
_CONTROL = re.compile("[\0-\x08\x0e-\x1f]")
_MAX_CONTROL = 0.02
"""Fraction of control characters above which a file is binary. Database exports contain a few NULs."""
_BROKEN = re.compile("[\udc80-\udcff]")
_NOT_ASCII = re.compile("[^\x00-\x7f\udc80-\udcff]")
_SAMPLE_BYTES = 1 << 18
_LATIN = ("cp1250", "cp1252", "cp1254", "cp1257", "cp1258")
_LATIN_OF_MACS = ("mac-roman", "mac-latin2", "mac-turkish", "mac-iceland")
_NON_LATIN_RUN = re.compile(b"[\x80-\xff]{3,}")
"""Matches words in non-Latin scripts. In Latin scripts, non-ASCII bytes mostly occur singly."""
_MIN_CONFIDENCE = 0.08
"""Minimum chardet confidence. Whole sentences score higher; a single word or symbol is ambiguous."""
_BETWEEN = re.compile(r"[\s,]*")
_LINE_ENDS = ("\n", "\r")
_SEPARATORS = "\t;,|"


class BinaryText(str):
    """The value of a binary column, which may be text or a file. Invalid UTF-8 is kept as surrogates."""


class Struct(dict[str, Any]):
    """An object from an Arrow table. It has the keys of all other rows too, with None for those it lacks."""


@dataclass(frozen=True)
class Row:
    """One row of a data file.

    Attributes:
        number: Position in the file, from 1, in units of `RowFile.unit`.
        fields: The values by column name, or the error if the row is unreadable.
    """

    number: int
    fields: Mapping[str, Any] | InvalidRecordError

    def require_fields(self) -> Mapping[str, Any]:
        """Return the values by column name, or raise the row's `InvalidRecordError`."""
        if isinstance(self.fields, InvalidRecordError):
            raise self.fields
        return self.fields


@dataclass(frozen=True)
class RowFile:
    """A data file with its format, compression, text encoding and CSV separator."""

    path: Path
    format: FileFormat
    compression: FileCompression | None = None
    encoding: str = "utf-8-sig"
    separator: str = ","

    @classmethod
    def detect(cls, path: Path) -> "RowFile":
        """Detect a file's format, compression, encoding and separator from its content.

        A folder is a table of Parquet parts, as Spark writes it, or holds images, as a zip archive may.

        Raises:
            InvalidInputError: The file is unreadable, empty or in an unsupported format.
        """
        with _translate_errors(path):
            if path.is_dir():
                return cls(path, "images" if has_images(path) else "Parquet")
            if path.suffix == ".sql":
                return cls(path, "SQL")
            with path.open("rb") as file:
                start = file.read(8)
            compression = next(
                (found for magic, found in _COMPRESSION_MAGIC.items() if start.startswith(magic)), None
            )
            if compression == "zip" and _is_xlsx(path):
                return cls(path, "Excel")
            if _is_image_archive(path) if compression == "zip" else _as_image_file(path).is_image():
                return cls(path, "images", compression)
            with _open_decompressed(path, compression) as file:
                start = file.read(8)
            if start.startswith(_OLD_WORKBOOK):
                raise _workbook_error(path)
            table = next((found for magic, found in _TABLE_MAGIC.items() if start.startswith(magic)), None)
            if table is not None:
                if compression is not None:
                    raise InvalidInputError(f"{path} is {table} compressed with {compression}; unpack it")
                return cls(path, table)
            encoding = _detect_encoding(path, compression, start)
            with _open_text(path, compression, encoding) as text:
                head = text.read(_CHUNK_BYTES).lstrip()
        if not head:
            raise InvalidInputError(f"{path} is empty")
        if len(_CONTROL.findall(head)) > _MAX_CONTROL * len(head):
            raise InvalidInputError(
                f"{path} is not a text file; use JSON lines, a JSON array, CSV or Parquet"
            )
        if head[0] in "{[":
            return cls(path, "JSON lines" if head[0] == "{" else "JSON array", compression, encoding)
        return cls(path, "CSV", compression, encoding, _detect_separator(head))

    @property
    def unit(self) -> str:
        """What `Row.number` counts, for messages: `line`, `row` or `record`."""
        return {"JSON array": "record", "JSON lines": "line", "CSV": "line"}.get(self.format, "row")

    def __str__(self) -> str:
        parts: list[str] = [self.format]
        if self.format == "CSV":
            parts.append({"\t": "tabs", ";": "semicolons", ",": "commas"}.get(self.separator, "bars"))
        if self.unit != "row":
            parts.append("UTF-8" if self.encoding == "utf-8-sig" else self.encoding)
        return ", ".join([*parts, *([] if self.compression is None else [self.compression])])

    def rows(self) -> Iterator[Row]:
        """Yield all rows in order, skipping empty lines.

        Raises:
            InvalidInputError: The file is too corrupt to find the remaining rows.
        """
        with _translate_errors(self.path):
            if self.format == "images":
                yield from _image_rows(self.path, self.compression)
                return
            if read := {"Excel": _excel_rows, "SQL": _query_rows}.get(self.format):
                yield from read(self.path)
                return
            if self.format in _TABLE_MAGIC.values():
                yield from _table_rows(self.path, self.format)
                return
            with _open_text(self.path, self.compression, self.encoding) as text:
                if self.format == "JSON lines":
                    yield from _json_lines(text)
                elif self.format == "JSON array":
                    yield from _json_array(self.path, text)
                else:
                    yield from _csv_rows(self.path, text, self.separator)


@contextmanager
def _translate_errors(path: Path) -> Iterator[None]:
    """Convert I/O and decompression errors to `InvalidInputError`."""
    try:
        yield
    except (
        EOFError,
        zlib.error,
        lzma.LZMAError,
        UnicodeError,
        gzip.BadGzipFile,
        zipfile.BadZipFile,
    ) as error:
        raise InvalidInputError(f"{path} is damaged or truncated") from error
    except OSError as error:
        raise InvalidInputError(f"cannot read {path}: {error.strerror or 'it is damaged'}") from error


def _open_decompressed(path: Path, compression: FileCompression | None) -> IO[bytes]:
    match compression:
        case None:
            return path.open("rb")
        case "gzip":
            return cast(IO[bytes], gzip.open(path))
        case "bzip2":
            return bz2.open(path)
        case "xz":
            return lzma.open(path)
        case "zstd":
            import pyarrow

            return io.BufferedReader(pyarrow.input_stream(str(path), compression="zstd"))
        case "zip":
            return _open_zip_member(path)


def _open_zip_member(path: Path) -> IO[bytes]:
    """Open the only file in a zip archive, ignoring macOS metadata."""
    archive = zipfile.ZipFile(path)
    files = [each for each in archive.infolist() if not each.filename.startswith("__MACOSX/")]
    if _IN_WORKBOOKS & {file.filename for file in files}:
        raise _workbook_error(path)
    if len(files) != 1 or files[0].flag_bits & 1:
        raise InvalidInputError(f"{path} contains several files or is encrypted; unpack it")
    return archive.open(files[0])


def _query_rows(path: Path) -> Iterator[Row]:
    # Imported late, because it loads SQLAlchemy.
    from tier_local.learning.data.sql import run_query

    return (Row(number, _decode_bytes(fields)) for number, fields in enumerate(run_query(path), 1))


def _as_image_file(path: Path) -> ImageFile:
    return ImageFile(Path("/"), str(path.absolute()))


def _is_image_archive(path: Path) -> bool:
    with zipfile.ZipFile(path) as archive:
        # A workbook can hold a thumbnail.
        return _IN_WORKBOOKS.isdisjoint(archive.namelist()) and has_images(archive)


def _image_rows(path: Path, compression: FileCompression | None) -> Iterator[Row]:
    """Read one image, or Hugging Face's ImageFolder: `LABEL/FILE`, or `metadata.*` with a `file_name`."""
    if path.is_file() and compression != "zip":
        yield Row(1, {"image": _as_image_file(path)})
        return
    # An archive closes with the last cell that refers to it.
    root = path if path.is_dir() else zipfile.ZipFile(path)
    files, top = list_files(root), PurePosixPath()
    is_wrapped = any(len(each.parts) > 2 or each.name in METADATA_FILES for each in files)
    if compression and is_wrapped and len({each.parts[0] for each in files}) == 1:
        # The archive holds the folder itself.
        top /= files[0].parts[0]
    if metadata := next((top / name for name in METADATA_FILES if top / name in files), None):
        for row in _metadata_rows(path, ImageFile(root, str(metadata))):
            if isinstance(row.fields, InvalidRecordError):
                yield row
            else:
                fields = dict(row.fields)
                image = ImageFile(root, str(top / str(fields.pop("file_name", ""))))
                yield Row(row.number, fields | {"image": image})
        return
    for number, file in enumerate(files, 1):
        image, (label, *inner) = ImageFile(root, str(file)), file.parent.parts[len(top.parts) :] or [""]
        # An inner folder is often named after the patient, whom only a DICOM file names itself.
        if inner and image.is_image() and (_SPLIT_FOLDER.fullmatch(label) or not image.is_dicom()):
            raise InvalidInputError(f"{path} has folders below those of its labels; add a metadata.csv")
        yield Row(number, {"label": label, "image": image})


def _metadata_rows(path: Path, metadata: ImageFile) -> list[Row]:
    if path.is_dir():
        return list(RowFile.detect(path / metadata.name).rows())
    with tempfile.TemporaryDirectory() as folder:
        try:
            (copy := Path(folder, PurePosixPath(metadata.name).name)).write_bytes(metadata.read())
        except InvalidRecordError:
            raise InvalidInputError(
                f"{path} is encrypted or damaged, or its table too large; unpack it"
            ) from None
        if (table := RowFile.detect(copy)).compression:
            raise InvalidInputError(f"{path} has a compressed {copy.name}; unpack it")
        return list(table.rows())


def _is_xlsx(path: Path) -> bool:
    with zipfile.ZipFile(path) as archive:
        return "xl/workbook.xml" in archive.namelist()


def _excel_rows(path: Path) -> Iterator[Row]:
    """Read a workbook's only filled sheet. A formula has the value that was saved with it."""
    import openpyxl

    try:
        with (
            path.open("rb") as file,
            closing(openpyxl.load_workbook(file, read_only=True, data_only=True)) as book,
        ):
            sheets = [sheet for sheet in book.worksheets if any(_read_sheet(sheet))]
            if len(sheets) != 1:
                raise InvalidInputError(f"{path} has {len(sheets)} sheets with data; save exactly one")
            rows = _read_sheet(sheets[0])
            names = _parse_header(path, ["" if cell is None else str(cell) for cell in next(rows)[1]])
            for number, cells in rows:
                yield Row(number, dict(zip(names, [*cells, *[None] * len(names)], strict=False)))
    except (AttributeError, LookupError, NotImplementedError, SyntaxError, TypeError, ValueError) as error:
        raise InvalidInputError(f"{path} cannot be read as a workbook; save it as CSV") from error


def _read_sheet(sheet: Any) -> Iterator[tuple[int, list[object]]]:
    """Yield the number and the values of each filled row. An error such as `#N/A` counts as empty."""
    from openpyxl.utils.escape import unescape

    # Some programs declare too small a range, which would hide rows.
    sheet.reset_dimensions()
    for number, cells in enumerate(sheet.iter_rows(), 1):
        if any(cell.value is not None for cell in cells):
            values = (None if cell.data_type == "e" else cell.value for cell in cells)
            yield number, [unescape(value) if isinstance(value, str) else value for value in values]


def _parse_header(path: Path, cells: list[str]) -> list[str]:
    names = [cell.strip() for cell in cells]
    if len(set(filter(None, names))) < sum(map(bool, names)):
        raise InvalidInputError(f"{path}: two columns have the same name; rename one")
    return names


def _workbook_error(path: Path) -> InvalidInputError:
    return InvalidInputError(
        f"{path} is an old, encrypted or unknown kind of workbook; save it as CSV or .xlsx"
    )


def _open_text(path: Path, compression: FileCompression | None, encoding: str) -> IO[str]:
    # Undecodable bytes become surrogates, so that they invalidate only their row.
    errors = "strict" if encoding.startswith(("utf-16", "utf-32")) else "surrogateescape"
    return io.TextIOWrapper(
        _open_decompressed(path, compression), encoding=encoding, errors=errors, newline=""
    )


def _detect_encoding(path: Path, compression: FileCompression | None, start: bytes) -> str:
    """Detect the text encoding: UTF-8, unless most non-ASCII bytes are invalid, as in Excel exports."""
    wide = json.detect_encoding(start)
    if not wide.startswith("utf-8"):
        return wide
    decoder = codecs.getincrementaldecoder("utf-8")("surrogateescape")
    broken = valid = 0
    sample = bytearray()
    with _open_decompressed(path, compression) as file:
        while chunk := file.read(_CHUNK_BYTES):
            text = decoder.decode(chunk)
            if not text.isascii():
                broken += len(_BROKEN.findall(text))
                valid += len(_NOT_ASCII.findall(text))
                if len(sample) < _SAMPLE_BYTES:
                    sample += b"\n".join(line for line in chunk.splitlines() if not line.isascii())
    if broken <= valid:
        return "utf-8-sig"
    import chardet

    other = sum(map(len, _NON_LATIN_RUN.findall(sample)))
    is_latin = other < sum(byte > 0x7F for byte in sample) / 2
    # Exclude DOS and mainframe code pages, which match almost any short sample.
    found = chardet.detect(
        bytes(sample),
        encoding_era=chardet.EncodingEra.MODERN_WEB | chardet.EncodingEra.LEGACY_MAC,
        prefer_superset=True,
        include_encodings=(*_LATIN, *_LATIN_OF_MACS) if is_latin else None,
    )
    # No encoding means binary data, which the caller detects by its control characters.
    return found["encoding"] if found["encoding"] and found["confidence"] >= _MIN_CONFIDENCE else "cp1252"


def parse_object(value: object) -> Mapping[str, Any] | InvalidRecordError:
    """Return the fields of a JSON object or FHIR resource, or the reason why it is no record."""
    if not isinstance(value, dict):
        return InvalidRecordError("the record", "not a JSON object")
    if "resourceType" not in value:
        return value
    if "entered-in-error" in (value.get("status"), value.get("docStatus")):
        return InvalidRecordError("status", "entered in error")
    return dict(decode_attachments(value))


def _parse_json(text: str) -> Mapping[str, Any] | InvalidRecordError:
    try:
        return parse_object(load_json("the record", text))
    except InvalidRecordError as error:
        return error
    except (ValueError, RecursionError):
        return InvalidRecordError("the record", "not JSON")


def _json_lines(text: IO[str]) -> Iterator[Row]:
    number = 0
    while line := text.readline(_MAX_CHARACTERS):
        number += 1
        if len(line) == _MAX_CHARACTERS and not line.endswith(_LINE_ENDS):
            while (rest := text.readline(_MAX_CHARACTERS)) and not rest.endswith(_LINE_ENDS):
                pass
            yield Row(number, InvalidRecordError("the record", f"more than {_MAX_CHARACTERS} characters"))
        elif line.strip():
            yield Row(number, _parse_json(line))


def _json_array(path: Path, text: IO[str]) -> Iterator[Row]:
    decoder = json.JSONDecoder()
    buffer, position, number = text.read(_CHUNK_BYTES).lstrip()[1:], 0, 1
    while True:
        position = _BETWEEN.match(buffer, position).end()  # type: ignore[union-attr]  # it matches everywhere
        if buffer[position : position + 1] == "]":
            if buffer[position + 1 :].strip() or text.read(_CHUNK_BYTES).strip():
                raise InvalidInputError(
                    f"{path} has extra data after its JSON array; use a single array, or JSON lines"
                )
            return
        try:
            _, end = decoder.raw_decode(buffer, position)
        except (ValueError, RecursionError):
            more = text.read(_CHUNK_BYTES)
            if not more or len(buffer) - position > _MAX_CHARACTERS:
                raise InvalidInputError(
                    f"{path} is invalid or truncated JSON from record {number} on; with JSON lines, only "
                    "invalid records would be lost"
                ) from None
            buffer, position = buffer[position:] + more, 0
            continue
        yield Row(number, _parse_json(buffer[position:end]))
        position, number = end, number + 1


def _detect_separator(head: str) -> str:
    """Return the separator that splits the header into the most columns."""
    # Excel may declare it in a first line such as "sep=;".
    if found := re.match(r"sep=(.)\r?\n", head):
        return found[1]
    return max(_SEPARATORS, key=lambda separator: len(next(_csv(io.StringIO(head, newline=""), separator))))


def _csv(text: IO[str], separator: str, strict: bool = False) -> "Iterator[list[str]]":
    csv.field_size_limit(_MAX_CHARACTERS)
    # Some databases pad fields with NUL.
    lines = (line.replace("\0", "") for line in text)
    return csv.reader(lines, delimiter=separator, strict=strict, skipinitialspace=True)


def _csv_rows(path: Path, text: IO[str], separator: str) -> Iterator[Row]:
    reader: Any = _csv(text, separator, strict=True)
    names: list[str] | None = None
    while True:
        position = reader.line_num + 1
        try:
            cells = next(reader)
        except StopIteration:
            return
        except csv.Error:
            if reader.line_num - position > _MAX_LINES:
                raise InvalidInputError(
                    f"{path}: unclosed quotation mark in line {position} or later; the rows after it cannot "
                    "be separated"
                ) from None
            fault = InvalidRecordError(
                "the record", 'unbalanced quotation marks; write one inside a field as ""'
            )
            # Each of these lines may have been a record.
            yield from (Row(line, fault) for line in range(position, reader.line_num + 1))
            continue
        if not any(cells) or (names is None and cells[0].startswith("sep=")):
            continue
        if names is None:
            names = _parse_header(path, cells)
        elif len(cells) < len(names) or any(cells[len(names) :]):
            yield Row(
                position, InvalidRecordError("the record", "the number of fields differs from the header")
            )
        else:
            yield Row(
                position, {n: None if c in NULL_CELLS else c for n, c in zip(names, cells, strict=False)}
            )


def _table_rows(path: Path, file_format: FileFormat) -> Iterator[Row]:
    import pyarrow

    number = 0
    try:
        for batch in _batches(path, file_format):
            for fields in batch.to_pylist(maps_as_pydicts="strict"):
                number += 1
                yield Row(number, _decode_bytes(fields, Struct))
    except pyarrow.ArrowException as error:
        raise InvalidInputError(f"{path} is damaged or truncated") from error
    except KeyError:
        # The cause would quote the key.
        raise InvalidInputError(f"{path} has a map that repeats a key; remove that row or column") from None
    except (OverflowError, ValueError) as error:
        # Databases store "never" as a timestamp outside the range of Python's datetime.
        raise InvalidInputError(
            f"{path} has a timestamp outside the years 1 to 9999, or with nanoseconds; remove that column"
        ) from error


def _batches(path: Path, file_format: FileFormat) -> "Iterator[pyarrow.RecordBatch]":
    import pyarrow
    import pyarrow.parquet

    if path.is_dir():
        yield from _read_parts(path)
    elif file_format == "Parquet":
        with pyarrow.parquet.ParquetFile(path) as file:
            yield from file.iter_batches(batch_size=1000)
    else:
        with pyarrow.memory_map(str(path)) as file:
            for batch in _arrow_batches(file):
                # An invalid length in a corrupt file would crash the process.
                batch.validate(full=True)
                yield batch


def _read_parts(folder: Path) -> "Iterator[pyarrow.RecordBatch]":
    """Read Parquet parts in the order of their paths. A subfolder named `ward=3` provides a column."""
    import pyarrow
    from pyarrow.dataset import dataset

    if any((folder / name).is_dir() for name in ("_delta_log", ".hoodie")):
        raise InvalidInputError(f"{folder} is a versioned table, whose parts include deleted rows; export it")
    try:
        parts = dataset(folder, format="parquet", partitioning="hive")
        schemas = [part.physical_schema for part in parts.get_fragments()]
        schema = pyarrow.unify_schemas(schemas, promote_options="permissive")
    except pyarrow.ArrowException as error:
        raise InvalidInputError(f"{folder} must hold only the Parquet parts of one table") from error
    # As strings, or the partition `person_id=007` would become the number 7.
    keys = pyarrow.schema((name, pyarrow.string()) for name in parts.schema.names if name not in schema.names)
    partitioning = pyarrow.dataset.partitioning(keys, flavor="hive")
    table = dataset(folder, pyarrow.unify_schemas([schema, keys]), "parquet", partitioning=partitioning)
    yield from table.to_batches(batch_size=1000, use_threads=False)


def _arrow_batches(file: "pyarrow.NativeFile") -> "Iterator[pyarrow.RecordBatch]":
    import pyarrow

    is_feather = file.read(len(_FEATHER)) == _FEATHER
    file.seek(0)
    if not is_feather:
        yield from pyarrow.ipc.open_stream(file)
        return
    batches = pyarrow.ipc.open_file(file)
    yield from map(batches.get_batch, range(batches.num_record_batches))


def _decode_bytes(value: Any, object_type: type[dict[str, Any]] = dict) -> Any:
    """Recursively decode bytes, which is how Arrow returns text in a binary column."""
    match value:
        case bytes() | memoryview():
            return BinaryText(bytes(value).decode(errors="surrogateescape"))
        case list():
            return [_decode_bytes(part, object_type) for part in value]
        case dict():
            return object_type(
                {str(_decode_bytes(name)): _decode_bytes(part, object_type) for name, part in value.items()}
            )
    return value
