"""The records as a plugin's trainer reads them: the task's columns, with their author's names and types."""

import json
import math
import re
from collections.abc import Iterable, Mapping, Sequence
from decimal import Decimal
from hashlib import sha256
from itertools import count, takewhile
from typing import Any

from contracts.task.data import ColumnType, Data
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import has_value, parse_cell, parse_number
from tier_local.learning.data.layout import Header, get_nested
from tier_local.learning.data.records import InvalidRecordError, Record, export_record
from tier_local.learning.data.row_files import RowFile

_VALIDATION_SHARE = 0.1
_TYPES: Sequence[tuple[ColumnType, set[type]]] = (
    ("boolean", {bool}),
    ("integer", {int}),
    ("number", {int, float, Decimal}),
    ("list", {list}),
)
_MISSING = re.compile(r"na|n/a|nan|\?|\.", re.IGNORECASE)


def infer_column_types(file: RowFile, columns: Iterable[str]) -> dict[str, ColumnType]:
    """Return the type of each column that holds no text. A CSV file's cells are parsed, but 007 is a text."""
    rows, types = Header(file).rows, {}
    for name in columns:
        cells = [cell for row in rows if has_value(cell := get_nested(row, name))]
        if file.format == "CSV":
            cells = [parse_cell(each) for each in cells if not _MISSING.fullmatch(str(each).strip())]
        found = set(map(type, cells))
        if fitting := [column_type for column_type, allowed in _TYPES if found and found <= allowed]:
            types[name] = fitting[0]
    return types


def format_for_trainer(record: Record, data: Data) -> dict[str, Any]:
    """Return a record as a JSON object with only the task's columns.

    Raises:
        InvalidInputError: The data set was registered for a task whose trainer reads other columns.
    """
    if data.trainer_roles:
        stored = json.loads(record.trainer_columns or "{}")
        if not stored.keys() >= data.trainer_roles.keys():
            raise InvalidInputError(
                "the data set lacks the columns that the task's trainer reads; register it for this task"
            )
        row = {name: stored[name] for name in data.trainer_roles}
    else:
        row = export_record(record, data)
    row |= {name: _convert(row[name], each) for name, each in data.trainer_types.items() if name in row}
    return _join_vectors(row) if data.trainer_types else row


def select_validation(records: Sequence[Record]) -> list[bool]:
    """Flag the records of a tenth of the patients. The choice is the same in every round."""
    keys = [sha256(each.patient or each.identity.encode()).digest() for each in records]
    patients = sorted(set(keys))
    chosen = set(patients[: min(math.ceil(_VALIDATION_SHARE * len(patients)), len(patients) - 1)])
    return [key in chosen for key in keys]


def _convert(cell: Any, column_type: ColumnType) -> Any:
    """Convert a cell. A malformed number becomes None, because no single record may fail a job."""
    if column_type == "list":
        # A kind may store it in another form, as it does with the pixels of an image.
        return items if isinstance(items := parse_cell(cell), list) else cell
    try:
        number = parse_number("", cell)
    except InvalidRecordError:
        return None
    if math.isnan(number):
        return None
    if column_type == "boolean":
        return bool(number)
    return int(number) if column_type == "integer" and number.is_integer() else number


def _join_vectors(row: Mapping[str, Any]) -> dict[str, Any]:
    """Restore each list of numbers that a draft has split into the columns `NAME.0`, `NAME.1` and so on."""
    joined, elements = {}, set[str]()
    for name, cell in row.items():
        if name.endswith(".0") and (vector := name.removesuffix(".0")) not in row:
            names = list(takewhile(row.__contains__, (f"{vector}.{index}" for index in count())))
            joined[vector] = [row[each] for each in names]
            elements.update(names)
        elif name not in elements:
            joined[name] = cell
    return joined
