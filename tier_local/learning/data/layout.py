"""The columns of a data file and their roles. Each kind of task decides which roles it needs."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any

from contracts.sanitize import sanitize_excerpt
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import has_value, parse_cell
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.data.rows import PATIENT_COLUMNS, Row, simplify_name

Columns = Mapping[str, tuple[str, ...]]
"""A file's column names by role, such as `prompt` or `patient`."""
Converter = Callable[[Mapping[str, Any], int], Mapping[str, Any]]
"""Translates the values of the row with a given number. Raises `InvalidRecordError`."""

SITE_COLUMNS = [
    name + suffix
    for name in ("hospital", "site", "center", "centre", "clinic", "institution", "facility")
    for suffix in ("", "_id", "_name")
]
_SAMPLE_ROWS = 1000
_SHOWN_UNUSED = 12


@dataclass(frozen=True)
class Layout:
    """The roles of a file's columns, and the columns without a role, which are ignored."""

    columns: Columns
    unused: tuple[str, ...] = ()

    @property
    def has_readings(self) -> bool:
        """Whether each row is one reading of a series."""
        return False

    @property
    def units(self) -> Mapping[str, str]:
        """The unit that the file states for a role's numbers, as a text or a concept's id."""
        return {}

    def open(self, file: RowFile) -> RowFile:
        """Return the file with any columns that the layout adds to it."""
        return file

    def read(self, file: RowFile, convert: Converter | None = None) -> Iterator[Row]:
        """Return one row for each of the file's records. `convert` applies if the task names columns."""
        return file.rows()

    def read_patient_cells(self, file: RowFile) -> dict[int, Any]:
        """Return the patient column by row number, not normalized, and also for the unusable rows."""
        return {
            row.number: cell
            for column in reversed(self.columns.get("patient", ()))
            for row in self.open(file).rows()
            if isinstance(row.fields, Mapping) and has_value(cell := get_nested(row.fields, column))
        }


class Header:
    """The columns in the first rows of a file. Raises `InvalidInputError` if none is readable."""

    def __init__(self, file: RowFile) -> None:
        first = [row.fields for row in islice(file.rows(), _SAMPLE_ROWS)]
        self.rows = [fields for fields in first if isinstance(fields, Mapping)]
        if not self.rows:
            hint = next(map(str, first), "it contains only a header")
            if "JSON" in file.format and not hint.endswith(("too deeply", "repeats a key")):
                hint = "expected one object per line, or an array of objects"
            raise InvalidInputError(f"{file.path} has no record that can be read as {file.format}; {hint}")
        self.names = list(dict.fromkeys(name for row in self.rows for name in row if name))

    def find(self, candidates: Iterable[str]) -> str | None:
        """Return the first of these columns that exists, ignoring case, spaces and underscores."""
        for name in candidates:
            if name in self.names or any(get_nested(row, name) is not None for row in self.rows):
                return name
            if alike := [each for each in self.names if simplify_name(each) == simplify_name(name)]:
                return alike[0]
        return None

    def list_patient_columns(self) -> list[str]:
        """Return the columns that have a usual name for a patient's identifier, the preferred one first."""
        names = (*PATIENT_COLUMNS, "patient", "subject")
        return [column for name in names if (column := self.find([name]))]


def parse_assignments(options: Sequence[str] | None, flag: str) -> dict[str, str]:
    """Parse the `NAME=VALUE` values of a command's option. Raises `InvalidInputError`."""
    pairs = [option.split("=", 1) for option in options or ()]
    if not all(len(pair) == 2 and pair[0] for pair in pairs) or len(dict(pairs)) < len(pairs):
        raise InvalidInputError(f"{flag}: expected NAME=VALUE, with each name once")
    return dict(pairs)


def describe_columns(columns: Columns, unused: Sequence[str]) -> str:
    """Format the assigned and the unused columns for a report."""
    text = "(" + " ".join(f"{role}={','.join(names)}" for role, names in columns.items()) + ")"
    if unused:
        text += f", not used: {', '.join(map(sanitize_excerpt, unused[:_SHOWN_UNUSED]))}"
    return text + (f" and {len(unused) - _SHOWN_UNUSED} more" if len(unused) > _SHOWN_UNUSED else "")


def get_nested(fields: Mapping[str, Any], name: str) -> Any:
    """Return the value of a column, or of a nested field such as `outer.0.inner`; None if it is absent."""
    if name in fields:
        return fields[name]
    outer, _, inner = name.partition(".")
    within = fields.get(outer)
    if inner and isinstance(within, str):
        within = parse_cell(within)
    if isinstance(within, list):
        # Only the requested item: an embedding's cell is read once for each of its hundreds of values.
        index = inner.partition(".")[0]
        is_valid = index.isdecimal() and int(index) < len(within)
        within = {index: within[int(index)]} if is_valid else None
    return get_nested(within, inner) if isinstance(within, Mapping) else None
