"""A row of a data file, whose cells mean the same in every format."""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from tier_local.learning.data.cells import NULL_CELLS
from tier_local.learning.data.image_files import IMAGE_SUFFIXES
from tier_local.learning.data.records import InvalidRecordError, normalize_accents

PATIENT_COLUMNS = ("patient_id", "person_id", "subject_id", "mrn", "subject.reference", "patient.reference")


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
        na_columns: The columns in which it says `NA`, which is read as missing, but can be a word.
    """

    number: int
    fields: Mapping[str, Any] | InvalidRecordError
    na_columns: tuple[str, ...] = ()

    def require_fields(self) -> Mapping[str, Any]:
        """Return the values by column name, or raise the row's `InvalidRecordError`."""
        if isinstance(self.fields, InvalidRecordError):
            raise self.fields
        return self.fields


def normalize_rows(rows: Iterable[Row]) -> Iterator[Row]:
    """Yield rows with composed accents and with None for `NULL_CELLS`, and without repeated headers."""
    for row in rows:
        if isinstance(row.fields, InvalidRecordError):
            yield row
        elif len(row.fields) < 2 or any(name != cell for name, cell in row.fields.items()):
            try:
                fields = {normalize_accents(name): _normalize_cell(cell) for name, cell in row.fields.items()}
            except RecursionError:
                yield Row(row.number, InvalidRecordError("the record", "nested too deeply"))
                continue
            with_na = (name for name, cell in row.fields.items() if isinstance(cell, str) and cell == "NA")
            yield Row(row.number, fields, tuple(map(normalize_accents, with_na)))


def _normalize_cell(cell: Any) -> Any:
    if isinstance(cell, str):
        if cell.strip() in NULL_CELLS:
            return None
        # A file system tells the forms of an accent apart.
        if cell.isascii() or cell[-8:].lower().endswith(IMAGE_SUFFIXES):
            return cell
    return normalize_accents(cell)


def simplify_name(name: str) -> str:
    """Return the form in which column names are compared: without case, spaces and underscores."""
    return re.sub(r"[\s_]", "", normalize_accents(name)).casefold()


def decode_bytes(value: Any, object_type: type[dict[str, Any]] = dict) -> Any:
    """Recursively decode bytes, which is how Arrow returns text in a binary column."""
    match value:
        case bytes() | memoryview():
            return BinaryText(bytes(value).decode(errors="surrogateescape"))
        case list():
            return [decode_bytes(part, object_type) for part in value]
        case dict():
            return object_type(
                {str(decode_bytes(name)): decode_bytes(part, object_type) for name, part in value.items()}
            )
    return value
