"""A data file as a stream of rows: JSON, CSV, Parquet, Arrow, Excel, FHIR, images or a SQL query.

Except for `.sql`, the format is detected from the content. Only a few rows are in memory at a time, and only
an image archive's table is decompressed to disk. An unreadable row is yielded as an error that does not quote
it.
"""

import gzip
import lzma
import re
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.image_files import has_images
from tier_local.learning.data.readers.arrow import ARROW_MAGIC, read_arrow
from tier_local.learning.data.readers.delimited import Dialect
from tier_local.learning.data.readers.images import holds_images, read_images
from tier_local.learning.data.readers.json_rows import read_json_array, read_json_lines
from tier_local.learning.data.readers.text import (
    CHUNK_CHARACTERS,
    FileCompression,
    TextFile,
    detect_compression,
    read_start,
)
from tier_local.learning.data.readers.workbook import (
    OLD_WORKBOOK_MAGIC,
    explain_unknown_workbook,
    is_xlsx,
    read_workbook,
    refuse_huge_cells,
)
from tier_local.learning.data.rows import Row, decode_bytes, normalize_rows

FileFormat = Literal[
    "JSON lines", "JSON array", "CSV", "Parquet", "Arrow", "Excel", "images", "SQL", "in memory"
]

_CONTROL = re.compile("[\0-\x08\x0e-\x1f]")
_MAX_CONTROL = 0.02
"""Fraction of control characters above which a file is binary. Database exports contain a few NULs."""
_JSON_ARRAY = re.compile(r'\[\s*([]\[{"0-9]|\Z)')
_COMMENTED_JSON = re.compile(r'((```|#|//).*+\s++){1,30}+[\[{\s]+"')


@dataclass(frozen=True)
class RowFile:
    """A data file with its format, its compression and, if it is CSV, its dialect."""

    path: Path
    format: FileFormat
    compression: FileCompression | None = None
    dialect: Dialect | None = field(default=None, compare=False, repr=False)

    @classmethod
    def detect(cls, path: Path) -> "RowFile":
        """Detect a file's format, compression and dialect from its content.

        A folder is a table of Parquet parts, as Spark writes it, or holds images, as a zip archive may.

        Raises:
            InvalidInputError: The file is unreadable, empty or in an unsupported format.
        """
        with _translate_errors(path):
            if path.is_dir():
                return cls(path, "images" if has_images(path) else "Parquet")
            if path.suffix.lower() == ".sql":
                return cls(path, "SQL")
            compression = detect_compression(path)
            if compression == "zip" and is_xlsx(path):
                refuse_huge_cells(path)
                return cls(path, "Excel")
            if holds_images(path, compression):
                return cls(path, "images", compression)
            start = read_start(path, compression)
            if start.startswith(OLD_WORKBOOK_MAGIC):
                raise explain_unknown_workbook(path)
            table = next((found for magic, found in ARROW_MAGIC.items() if start.startswith(magic)), None)
            if table is None:
                return cls._detect_text(TextFile(path, compression))
            if compression is not None:
                raise InvalidInputError(f"{path} is {table} compressed with {compression}; unpack it")
            return cls(path, table)

    @classmethod
    def _detect_text(cls, file: TextFile) -> "RowFile":
        with file.open() as text:
            head = text.read(CHUNK_CHARACTERS)
        if not (start := head.lstrip()):
            raise InvalidInputError(f"{file.path} is empty")
        if len(_CONTROL.findall(head)) > _MAX_CONTROL * len(head):
            raise _explain_encoding(file.path)
        if _COMMENTED_JSON.match(start):
            raise InvalidInputError(f"{file.path} has a comment or a code fence above its JSON; remove that")
        if start[0] == "{" or _JSON_ARRAY.match(start):
            return cls(file.path, "JSON lines" if start[0] == "{" else "JSON array", file.compression)
        return cls(file.path, "CSV", file.compression, Dialect.detect(file, head))

    @property
    def unit(self) -> str:
        """What `Row.number` counts, for messages: `line`, `row` or `record`."""
        return {"JSON array": "record", "JSON lines": "line", "CSV": "line"}.get(self.format, "row")

    def __str__(self) -> str:
        return ", ".join(str(part) for part in (self.format, self.dialect, self.compression) if part)

    def rows(self) -> Iterator[Row]:
        """Yield all rows in order, as `normalize_rows` does, skipping empty lines.

        Raises:
            InvalidInputError: The file is too corrupt to find the remaining rows.
        """
        return normalize_rows(self._read())

    def _read(self) -> Iterator[Row]:
        text = TextFile(self.path, self.compression)
        with _translate_errors(self.path):
            match self.format:
                case "images":
                    yield from read_images(
                        self.path, self.compression, lambda table: RowFile.detect(table)._read()
                    )
                case "Excel":
                    yield from read_workbook(self.path)
                case "Parquet" | "Arrow":
                    yield from read_arrow(self.path, self.format)
                case "SQL":
                    # Imported late, because it loads SQLAlchemy.
                    from tier_local.learning.data.readers.sql import run_query

                    for number, fields in enumerate(run_query(self.path), 1):
                        yield Row(number, decode_bytes(fields))
                case "JSON lines":
                    yield from read_json_lines(text)
                case "JSON array":
                    yield from read_json_array(text)
                case _:
                    assert self.dialect is not None
                    yield from self.dialect.read_rows(text)


def _explain_encoding(path: Path) -> InvalidInputError:
    return InvalidInputError(
        f'{path} is not a text file in UTF-8; save it as UTF-8 (in Excel: "CSV UTF-8"), .xlsx or Parquet'
    )


@contextmanager
def _translate_errors(path: Path) -> Iterator[None]:
    """Convert errors of I/O, decompression and decoding to `InvalidInputError`."""
    try:
        yield
    except UnicodeError:
        # The cause holds the file's bytes.
        raise _explain_encoding(path) from None
    except (EOFError, zlib.error, lzma.LZMAError, gzip.BadGzipFile, zipfile.BadZipFile) as error:
        raise InvalidInputError(f"{path} is damaged or truncated") from error
    except OSError as error:
        raise InvalidInputError(f"cannot read {path}: {error.strerror or 'it is damaged'}") from error
