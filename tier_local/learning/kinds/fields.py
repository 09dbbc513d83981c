"""Reading the named columns of a task without a causal language model.

Only the task's columns are kept, so a site stores nothing that the task does not use.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from decimal import Decimal
from typing import Any, Self

from contracts.sanitize import join_names
from contracts.task.data import ModuleData
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import has_value, parse_category
from tier_local.learning.data.image_files import ImageFile
from tier_local.learning.data.image_scale import IMAGE_KINDS
from tier_local.learning.data.image_table import DICOM_PATIENT, ImageTable, encode_file
from tier_local.learning.data.layout import Converter, Header, Layout, describe_columns, get_nested
from tier_local.learning.data.notes import refuse_divided_notes
from tier_local.learning.data.patient_ids import parse_patient
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.data.rows import BinaryText, Row
from tier_local.learning.data.series import CONCEPT, collect_series
from tier_local.learning.data.units import find_units

TARGET_ROLES = ("target", "label")
_CONCEPT_COLUMNS = ("measurement_concept_id", "observation_concept_id", "itemid", "code.coding.0.code")
"""Says what a row measures, in OMOP, MIMIC and FHIR."""


@dataclass(frozen=True, kw_only=True)
class FieldLayout(Layout):
    """The file's column for each of a task's columns, and for `patient` and `time` if it has them."""

    data: ModuleData
    absent: tuple[str, ...] = ()
    stated_units: Mapping[str, str] = field(default_factory=dict)

    @classmethod
    def detect(
        cls, file: RowFile, data: ModuleData, named: Mapping[str, str], *, with_target: bool = True
    ) -> Self:
        """Find a task's columns in a file; `named` has those that the file calls differently.

        An empty name stands for a column that the file lacks, whose values are all missing.

        Raises:
            InvalidInputError: A column is missing or mixes units, or the task reads the patient's identifier.
        """
        aliases = dict.fromkeys(TARGET_ROLES, data.target) | ({"event": data.event} if data.event else {})
        aliases = {role: column for role, column in aliases.items() if role not in data.columns}
        named = {aliases.get(role, role): name for role, name in named.items()}
        if unknown := named.keys() - {*data.columns, *data.subgroup_columns, "patient", "time"}:
            raise InvalidInputError(
                f"--column {min(unknown)}: expected patient, site, time or a column of the task"
            )
        if file.format == "images" and data.kind in IMAGE_KINDS:
            named = dict.fromkeys(data.inputs, "image") | named
        header, found, lacking = Header(file), {}, {}
        absent = tuple(role for role, name in named.items() if not name)
        needed = (*data.columns, *data.subgroup_columns) if with_target else data.inputs
        wanted = [column for column in needed if column not in absent]
        if not with_target:
            named = {role: name for role, name in named.items() if role not in data.outcomes}
        for role, name in {**{column: column for column in wanted}, **named}.items():
            if name and (column := name if name == DICOM_PATIENT else header.find([name])):
                found[role] = column
            elif name:
                lacking[role] = name
        if lacking:
            raise InvalidInputError(
                f"{file.path} has no column {join_names(list(map(repr, lacking.values())))}; name it with "
                f"--column {next(iter(lacking))}=NAME, or give its name or absent = true in a mapping file"
            )
        if identifiers := header.list_patient_columns():
            found.setdefault("patient", identifiers[0])
        images = _open_images(file, data, found)
        if (
            "patient" not in found
            and images
            and any(images.complete(row).get(DICOM_PATIENT) for row in header.rows)
        ):
            found["patient"] = DICOM_PATIENT
        read = {found[column] for column in wanted}
        if exposed := read.intersection([*identifiers, found.get("patient")]):
            raise InvalidInputError(f"{min(exposed)!r} identifies patients, so no task may read it")
        if len(read) < len(wanted):
            raise InvalidInputError(f"two of the task's columns are the same column of {file.path}")
        if "time" in named and (concept := header.find(_CONCEPT_COLUMNS)) and concept not in read:
            found[CONCEPT] = concept
        used = {*found.values(), *(name.partition(".")[0] for name in found.values())}
        columns = {role: (name,) for role, name in found.items()}
        layout = cls(
            columns, tuple(name for name in header.names if name not in used), data=data, absent=absent
        )
        if with_target:
            refuse_divided_notes(file, layout)
        measured = {role: found[role] for role in wanted if role in data.columns}
        return replace(
            layout, stated_units=find_units(file, header, measured, are_readings=layout.has_readings)
        )

    def __str__(self) -> str:
        shown = {role: names for role, names in self.columns.items() if names != (role,) or role == "patient"}
        columns = describe_columns({"target": self.columns[self.data.target]} | shown, self.unused)
        return f"{len(self.data.inputs)} input column(s) {columns}"

    @property
    def has_readings(self) -> bool:
        """Whether each row is one reading of a series."""
        return "time" in self.columns.keys() - {*self.data.columns, *self.data.subgroup_columns}

    @property
    def units(self) -> Mapping[str, str]:
        """The unit that the file states for a column's numbers."""
        return self.stated_units

    def open(self, file: RowFile) -> RowFile:
        """Return the file with the images that it names, and with their patients."""
        return _open_images(file, self.data, {role: name for role, (name,) in self.columns.items()}) or file

    def read(self, file: RowFile, convert: Converter | None = None) -> Iterator[Row]:
        """Return the records, as JSON values under the task's column names and `patient`.

        Raises:
            InvalidInputError: A series lacks its patient or interval.
        """
        rows = (self.select(row, convert) for row in self.open(file).rows())
        if not self.has_readings:
            return rows
        step_minutes = self.data.options.get("step_minutes")
        if "patient" not in self.columns or not isinstance(step_minutes, int | float) or step_minutes <= 0:
            raise InvalidInputError(
                "--column time needs a patient column, and the task's option step_minutes"
            )
        series = [name for name in self.data.columns if name in self.columns or name in self.absent]
        return collect_series(rows, series, step_minutes, self.data.subgroup_columns)

    def select(self, row: Row, convert: Converter | None = None) -> Row:
        """Return the task's columns of one row of the file."""
        try:
            source, target = row.require_fields(), self.data.target
            fields = {
                role: convert_to_json(get_nested(source, name)) for role, (name,) in self.columns.items()
            }
            fields |= dict.fromkeys(self.absent)
            if convert:
                fields |= convert(fields, row.number)
            if self.data.labels and target in fields:
                fields[target] = parse_category(target, fields[target], self.data.labels)
            if "patient" in fields:
                fields["patient"] = parse_patient(get_nested(source, self.columns["patient"][0]))
        except InvalidRecordError as error:
            return Row(row.number, error)
        return Row(row.number, fields)


def _open_images(file: RowFile, data: ModuleData, found: Mapping[str, str]) -> ImageTable | None:
    column = "image" if file.format == "images" else None
    if data.kind in IMAGE_KINDS and data.inputs:
        column = found.get(data.inputs[0])
    return ImageTable(file.path, file.format, source=file, column=column) if column else None


def convert_to_json(value: Any) -> Any:
    """Convert a cell to JSON data: a file to base64, a date to text, and anything empty to None."""
    match value:
        case InvalidRecordError():
            raise value
        case BinaryText() if "\0" in value:
            return convert_to_json(value.encode(errors="surrogateescape"))
        case bytes() | ImageFile() | str() if has_value(value):
            return encode_file(value)
        case list():
            return list(map(convert_to_json, value))
        case dict():
            return {name: convert_to_json(part) for name, part in value.items()}
        case _ if not has_value(value):
            return None
        case Decimal():
            return float(value)
    return value if isinstance(value, int | float) else str(value)
