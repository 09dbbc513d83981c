"""Reading and checking the named columns of a task without a causal language model.

Only the task's columns are kept, so a site stores nothing that the task does not use.
"""

import base64
import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from hashlib import sha256
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from contracts.task.data import ModuleData
from tier_local.data.cells import parse_category
from tier_local.data.columns import COLUMN_ALIASES, Columns, has_value
from tier_local.data.records import InvalidRecordError, Record, RecordReader, read_records
from tier_local.data.row_files import BinaryText, Row, RowFile
from tier_local.data.series import CONCEPT, collect_series
from tier_local.errors import InvalidInputError
from tier_local.kinds.language.layouts import describe_columns, get_nested, match_label, parse_patient
from tier_local.tasks.check import CheckResult, check_rows

if TYPE_CHECKING:
    from tier_local.kinds.module import ModuleKind

_PATIENT_COLUMNS = (*COLUMN_ALIASES["patient"], "patient", "subject")
_CONCEPT_COLUMNS = ("measurement_concept_id", "observation_concept_id", "itemid", "code.coding.0.code")
"""Says what a row measures, in OMOP, MIMIC and FHIR."""
_SAMPLE_ROWS = 1000


def parse_assignments(options: Sequence[str], flag: str) -> dict[str, str]:
    """Parse the `NAME=VALUE` values of a command's option. Raises `InvalidInputError`."""
    pairs = [option.partition("=")[::2] for option in options]
    if not all(map(all, pairs)) or len(dict(pairs)) < len(pairs):
        raise InvalidInputError(f"{flag}: expected NAME=VALUE, with each name once")
    return dict(pairs)


class Header:
    """The columns in the first rows of a file. Raises `InvalidInputError` if none is readable."""

    def __init__(self, file: RowFile) -> None:
        first = (row.fields for row in islice(file.rows(), _SAMPLE_ROWS))
        self.rows = [fields for fields in first if isinstance(fields, Mapping)]
        if not self.rows:
            raise InvalidInputError(f"{file.path} has no record that can be read as {file.format}")
        self.names = list(dict.fromkeys(name for row in self.rows for name in row if name))

    def find(self, candidates: Iterable[str]) -> str | None:
        """Return the first of these columns that exists, ignoring case, spaces and underscores."""
        for name in candidates:
            if name in self.names or any(get_nested(row, name) is not None for row in self.rows):
                return name
            if alike := [each for each in self.names if _simplify(each) == _simplify(name)]:
                return alike[0]
        return None

    def list_patient_columns(self) -> list[str]:
        """Return the columns that have a usual name for a patient's identifier, the preferred one first."""
        return [column for name in _PATIENT_COLUMNS if (column := self.find([name]))]


@dataclass(frozen=True)
class FieldLayout:
    """The file's column for each of a task's columns, and for `patient` and `time` if it has them."""

    data: ModuleData
    columns: Columns
    unused: tuple[str, ...]

    @classmethod
    def detect(cls, file: RowFile, data: ModuleData, named: Mapping[str, str]) -> Self:
        """Find a task's columns in a file; `named` has those that the file calls differently.

        Raises:
            InvalidInputError: A column is missing, or the task reads the patient's identifier.
        """
        if "target" not in data.columns:
            named = {data.target if role == "target" else role: name for role, name in named.items()}
        if unknown := named.keys() - {*data.columns, "patient", "time"}:
            raise InvalidInputError(
                f"--column {min(unknown)}: expected patient, time or a column of the task"
            )
        header, found = Header(file), {}
        for role, name in {**{column: column for column in data.columns}, **named}.items():
            if (column := header.find([name])) is None:
                raise InvalidInputError(
                    f"{file.path} has no column {name!r}; name it with --column {role}=NAME"
                )
            found[role] = column
        if identifiers := header.list_patient_columns():
            found.setdefault("patient", identifiers[0])
        read = {found[column] for column in data.columns}
        if exposed := read.intersection([*identifiers, found.get("patient")]):
            raise InvalidInputError(f"{min(exposed)!r} identifies patients, so no task may read it")
        if len(read) < len(data.columns):
            raise InvalidInputError(f"two of the task's columns are the same column of {file.path}")
        if "time" in named and (concept := header.find(_CONCEPT_COLUMNS)) and concept not in read:
            found[CONCEPT] = concept
        used = {*found.values(), *(name.partition(".")[0] for name in found.values())}
        columns = {role: (name,) for role, name in found.items()}
        return cls(data, columns, tuple(name for name in header.names if name not in used))

    def __str__(self) -> str:
        shown = {role: names for role, names in self.columns.items() if names != (role,) or role == "patient"}
        columns = describe_columns({"target": self.columns[self.data.target]} | shown, self.unused)
        return f"{len(self.data.inputs)} input column(s) {columns}"

    def read(self, file: RowFile) -> Iterator[Row]:
        """Return the records, as JSON values under the task's column names and `patient`."""
        rows = map(self._select, file.rows())
        if "time" not in self.columns.keys() - set(self.data.columns):
            return rows
        step_minutes = self.data.options.get("step_minutes")
        if "patient" not in self.columns or not isinstance(step_minutes, int | float) or step_minutes <= 0:
            raise InvalidInputError(
                "--column time needs a patient column, and the task's option step_minutes"
            )
        return collect_series(rows, self.data.columns, step_minutes)

    def _select(self, row: Row) -> Row:
        try:
            source, target = row.require_fields(), self.data.target
            fields = {role: _to_json(get_nested(source, name)) for role, (name,) in self.columns.items()}
            if self.data.labels:
                fields[target] = match_label(parse_category(target, fields[target]), self.data.labels)
            if "patient" in fields:
                fields["patient"] = parse_patient(get_nested(source, self.columns["patient"][0]))
        except InvalidRecordError as error:
            return Row(row.number, error)
        return Row(row.number, fields)


def detect_field_layouts(
    paths: Sequence[Path], data: ModuleData, columns: Sequence[str]
) -> dict[RowFile, FieldLayout]:
    """Detect each file's format and columns, given `--column` values. Raises `InvalidInputError`."""
    named = parse_assignments(columns, "--column")
    return {file: FieldLayout.detect(file, data, named) for file in map(RowFile.detect, paths)}


def check_fields(
    kind: "ModuleKind[Any]", layouts: Mapping[RowFile, FieldLayout], progress: Callable[[int], None]
) -> CheckResult:
    """Convert every row as the trainer would, and collect the usable and the rejected ones."""
    reader, bins = RecordReader(kind.data), kind.list_bins()
    result = CheckResult(features={name: dict.fromkeys(names, 0) for name, names in bins.items()})

    def add(_file: RowFile, row: Mapping[str, Any]) -> None:
        fields = kind.prepare({column: row[column] for column in kind.data.columns})
        line = json.dumps({"fields": fields}).encode()
        (example,) = kind.encode([reader.record(line)]).examples
        result.add(line, example.stratum, row.get("patient"))
        for name, index in zip(bins, kind.assign_bins(example), strict=True):
            result.features[name][bins[name][index]] += 1

    check_rows(layouts, add, result, progress)
    return result


def load_field_records(
    kind: "ModuleKind[Any]",
    path: Path,
    columns: Sequence[str],
    on_rejected: Callable[[str], None] | None = None,
) -> list[Record]:
    """Load a test set from a file in any supported format, or from a site's `heldout.jsonl`.

    With `on_rejected`, the rows that a site would reject are left out, and it gets a message for each reason.

    Raises:
        InvalidInputError: The file cannot be read, or a record does not fit the task.
    """
    if not columns and set(Header(RowFile.detect(path)).names) - {"patient"} == {"fields"}:
        return list(read_records(path, kind.data))
    checked = check_fields(kind, detect_field_layouts([path], kind.data, columns), lambda _: None)
    for reason, rejected in checked.rejected.items():
        message = f"{path}: {rejected.records} record(s) rejected, first {rejected.locations[0]}: {reason}"
        if on_rejected is None or not checked.lines:
            raise InvalidInputError(message)
        on_rejected(message)
    records = list(map(RecordReader(kind.data).record, checked.lines))
    for index, patient in enumerate(checked.patients):
        records[index] = replace(records[index], patient=sha256(patient.encode()).digest())
    return records


def _simplify(name: str) -> str:
    return re.sub("[ _]", "", name).casefold()


def _to_json(value: Any) -> Any:
    """Convert a cell to JSON data: a file to base64, a date to text, and anything empty to None."""
    match value:
        case InvalidRecordError():
            raise value
        case BinaryText() if "\0" in value:
            return _to_json(value.encode(errors="surrogateescape"))
        case bytes():
            return base64.b64encode(value).decode()
        case list():
            return list(map(_to_json, value))
        case dict():
            return {name: _to_json(part) for name, part in value.items()}
        case _ if not has_value(value):
            return None
        case Decimal():
            return float(value)
    return value if isinstance(value, int | float) else str(value)
