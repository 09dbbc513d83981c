"""The sample of the data from which a `ModuleKind` suggests a draft.

The draft gets the names of columns, and what `tier_local.data.disclosure` allows: rounded scales, common
labels and categories, and the labels' rounded frequencies.
"""

import json
import random
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from pydantic import ValidationError

from contracts.sanitize import describe_validation_error
from contracts.task.data import ModuleData
from contracts.task.defaults import get_setting
from contracts.task.tags import get_tags
from tier_local.data.cells import match_label, merge_spellings, parse_category, parse_cell
from tier_local.data.disclosure import MIN_PATIENTS, Tally, require_enough_patients, sum_records
from tier_local.data.identifier_columns import (
    explain_identifier_name,
    find_identifying_columns,
    require_known_patients,
)
from tier_local.data.layout import Header
from tier_local.data.records import InvalidRecordError
from tier_local.data.trainer_columns import infer_column_types
from tier_local.errors import InvalidInputError
from tier_local.kinds.base import DraftRequest
from tier_local.kinds.features import round_shares
from tier_local.kinds.fields import TARGET_ROLES, FieldLayout

_SAMPLE_RECORDS = 2000
_NEGATIVE_LABELS = {"0", "false", "no", "none", "negative", "normal", "benign", "healthy", "absent"}
_KEY = re.compile(r"(^|(?<!concept)[ _])id$", re.IGNORECASE)


class Sample:
    """A random sample with one record per patient, and without the columns that identify patients.

    Args:
        request: The data, and the user's choices.
        inputs: The usual names of the input column; None takes all columns that have no other role.
        targets: The usual names of the target column.
        has_labels: Whether the target is a label.

    Attributes:
        section: The draft's `data` section, with the columns and any labels.
        columns: The user's column names that the draft remembers.
        rows: The sampled records.
        records: The number of all usable records, as `sum_records` limits it.
        rejected: The number of unusable records, by reason.

    Raises:
        InvalidInputError: The patients are unknown or too few, or a column is missing.
    """

    def __init__(
        self, request: DraftRequest, inputs: Sequence[str] | None, targets: Sequence[str], *, has_labels: bool
    ) -> None:
        named, header = request.columns, Header(request.files[0])
        self.columns = {role: name for role, name in named.items() if role not in ("inputs", *TARGET_ROLES)}
        self.section = dict(request.settings["data"])
        if get_tags(self.section["kind"]).has_censoring:
            self.section["event"] = _find_event(header, self.columns.pop("event", "event"))
            named = {**named, "event": self.section["event"]}
        self.section |= _select_columns(header, named, inputs, targets)
        self.rejected, self._labels = Counter[str](), Tally[str]()
        described = get_setting(self.section, "options.features")
        self._described = set(described if isinstance(described, Mapping) else ())
        is_guess = inputs is None and "inputs" not in named
        self._chosen = self._described if is_guess else set(self.section["inputs"])
        self._withheld: dict[str, str] = {}

        self._leave_out(_explain_names(header, self.section["inputs"], self._chosen), request.warn)
        constant = self._read(request, has_labels)
        if inputs is None:
            names = [name for name in self.section["inputs"] if name not in self._withheld]
            cells = {name: [row[name] for row in self.rows] for name in names}
            self._leave_out(find_identifying_columns(cells, constant), request.warn)
        if has_labels:
            self.section |= _select_labels(self._labels, self.section["target"])
        if request.has_own_trainer:
            columns = parse_data(self.section).columns
            self.section["trainer_types"] = infer_column_types(request.files[0], columns)

    def calibrate(self, derive: Callable[[Sequence[Mapping[str, Any]]], Mapping[str, Any]]) -> dict[str, Any]:
        """Let a kind derive its options from the rows, in which any identifier that the user chose is None.

        Raises:
            InvalidInputError: The options quote a rare value, or describe such an identifier.
        """
        columns = parse_data(self.section).columns
        options = dict(
            derive(
                [
                    {name: None if name in self._withheld else row[name] for name in columns}
                    for row in self.rows
                ]
            )
        )
        features = options.get("features")
        for name in sorted(self._withheld.keys() - self._described):
            if isinstance(features, Mapping) and name in features:
                raise InvalidInputError(
                    f"a draft copies nothing from the column {name!r} ({self._withheld[name]}); leave it out "
                    "of --column inputs, or give its scale or categories with --option features=JSON"
                )
        self.refuse_rare_values(options)
        return options

    def refuse_rare_values(self, options: Mapping[str, Any], chosen: object = ()) -> None:
        """Raise `InvalidInputError` if options quote a rare cell that the user has not `chosen`."""
        columns = parse_data(self.section).columns
        if copied := set(_iter_texts(options)).difference([""], _iter_texts([columns, chosen])):
            pairs = (
                (text, at) for at, row in enumerate(self.rows) for text in _iter_cells(list(row.values()))
            )
            tally = Tally(pair for pair in pairs if pair[0] in copied)
            if tally.count_patients().keys() - tally.find_shared():
                raise InvalidInputError(
                    f"the kind copied an identifier, or a value that fewer than {MIN_PATIENTS} "
                    "patients share; it must select values with `collegium.plugin.list_shared`"
                )

    def _read(self, request: DraftRequest, has_labels: bool) -> set[str]:
        """Draw the sample, and return the columns that are the same in each patient's several records."""
        data = parse_data(self.section)
        layouts = {file: FieldLayout.detect(file, data, self.columns) for file in request.files}
        require_known_patients(layouts, one_row_per_person=request.one_row_per_person)
        generator, kept = random.Random(0), dict[Hashable, tuple[float, dict[str, Any]]]()
        records, constant = Counter[Hashable](), set(data.inputs)
        for row in (row for file, layout in layouts.items() for row in layout.read(file)):
            try:
                fields = dict(row.require_fields())
                patient = fields.get("patient", len(records))
                if has_labels:
                    fields[data.target] = parse_category(data.target, fields[data.target])
                    self._labels.add(fields[data.target], patient)
            except InvalidRecordError as error:
                self.rejected[str(error)] += 1
                continue
            records[patient] += 1
            lowest, earlier = kept.get(patient, (1.0, None))
            if earlier is not None:
                constant = {name for name in constant if fields[name] == earlier[name]}
            if (key := generator.random()) < lowest:
                kept[patient] = key, fields
            if len(kept) > 2 * _SAMPLE_RECORDS:
                kept = dict(sorted(kept.items(), key=lambda item: item[1][0])[:_SAMPLE_RECORDS])
        require_enough_patients(len(records), self.rejected)
        self.rows = [{column: each[column] for column in data.columns} for _, each in kept.values()]
        self.records = sum_records(records)
        return constant if records.total() >= 2 * len(records) else set()

    def _leave_out(self, reasons: Mapping[str, str], warn: Callable[[str], None]) -> None:
        """Remove columns from the inputs. Those that the user chose stay, but their values are withheld."""
        left_out = defaultdict[str, list[str]](list)
        for name, reason in reasons.items():
            if name in self._chosen:
                self._withheld[name] = reason
                warn(f"warning: the input {name!r} may identify patients ({reason}); no value is copied")
            else:
                left_out[reason].append(name)
        for reason, names in left_out.items():
            warn(f"warning: left out of the inputs: {', '.join(map(repr, names))} ({reason})")
        if left_out:
            inputs = [name for name in self.section["inputs"] if name in self._chosen or name not in reasons]
            if not inputs:
                raise InvalidInputError(
                    "no input is left; if a column identifies nobody, pass --column inputs=NAME"
                )
            self.section["inputs"] = inputs


def parse_data(section: Mapping[str, Any]) -> ModuleData:
    """Validate a draft's `data` section. Raises `InvalidInputError`."""
    try:
        return ModuleData.model_validate_json(json.dumps(section, default=str))
    except ValidationError as error:
        raise InvalidInputError(describe_validation_error(error, "the columns")) from None


def _select_columns(
    header: Header, named: Mapping[str, str], inputs: Sequence[str] | None, targets: Sequence[str]
) -> dict[str, Any]:
    """Return a new task's `inputs` and `target`, from the user's names or else those of `DraftDefaults`."""
    if len(given := [named[role] for role in TARGET_ROLES if role in named]) > 1:
        raise InvalidInputError("name the column to predict once: as the target or as the label")
    if (target := header.find(given or targets)) is None:
        wanted = " or ".join(given or targets)
        raise InvalidInputError(f"there is no column {wanted} to predict; name it with --column target=NAME")
    if reason := explain_identifier_name(target):
        raise InvalidInputError(
            f"the target {target!r} identifies people ({reason}); if it does not, rename it"
        )
    if "inputs" in named:
        chosen = [name.strip() for name in named["inputs"].split(",")]
    elif inputs is None:
        roles = {target, *(header.find([name]) for name in named.values())}
        roles.update(() if "patient" in named else header.list_patient_columns()[:1])
        chosen = [name for name in header.names if name not in roles]
    else:
        chosen = list(filter(None, [header.find(inputs)]))
    if inputs is None:
        chosen = [column for name in chosen for column in _expand_vector(header, name)]
    return {"inputs": chosen, "target": target}


def _find_event(header: Header, name: str) -> str:
    if (column := header.find([name])) is None:
        raise InvalidInputError(
            f"there is no column {name} that tells events from censoring; name it with --column event=NAME"
        )
    return column


def _explain_names(header: Header, inputs: Sequence[str], chosen: set[str]) -> dict[str, str]:
    """Return the inputs that are named like identifiers, which a chosen key such as `ward_id` is not."""
    keys = {*header.list_patient_columns(), *filter(_KEY.search, inputs)} - chosen
    reasons = {
        name: explain_identifier_name(name) or ("named like an identifier" if name in keys else None)
        for name in inputs
    }
    return {name: reason for name, reason in reasons.items() if reason}


def _expand_vector(header: Header, name: str) -> list[str]:
    """Return one column for each element if the column holds lists of numbers of one length."""
    cells = [parse_cell(row.get(name)) for row in header.rows]
    lengths = {len(cell) if isinstance(cell, list) else 0 for cell in cells if cell is not None}
    return (
        [f"{name}.{index}" for index in range(max(lengths))]
        if len(lengths) == 1 and 0 not in lengths
        else [name]
    )


def _select_labels(tally: Tally[str], target: str) -> dict[str, Any]:
    """Return a new task's `labels` and `stratum_weights`. Of two labels, the second is the positive one."""
    patients = merge_spellings(tally.count_patients())
    labels = sorted(filter(None, tally.find_shared().intersection(patients)))
    if len(labels) < 2:
        raise InvalidInputError(
            f"{target!r} needs two labels that {MIN_PATIENTS} patients share and that hold no identifier"
        )
    if len(labels) == 2:
        labels.sort(key=lambda label: (label.casefold() not in _NEGATIVE_LABELS, -patients[label]))
    records = Counter[object]()
    for spelling, count in tally.count_rows().items():
        records[match_label(spelling, labels)] += count
    return {"labels": labels, "stratum_weights": round_shares({label: records[label] for label in labels})}


def _iter_texts(value: Any) -> Iterator[str]:
    """Yield the strings in JSON data, including its keys, spelt as `_iter_cells` spells a cell."""
    if isinstance(value, str):
        yield parse_category("", value)
    elif isinstance(value, Mapping | list | tuple):
        for part in value.items() if isinstance(value, Mapping) else value:
            yield from _iter_texts(part)


def _iter_cells(value: Any) -> Iterator[str]:
    """Yield a cell as text, or each item of its list."""
    if isinstance(value, str) and value.startswith("["):
        yield value
        value = parse_cell(value)
    if isinstance(value, Mapping | list):
        for part in value.values() if isinstance(value, Mapping) else value:
            yield from _iter_cells(part)
    else:
        with suppress(InvalidRecordError):
            yield parse_category("", value)
