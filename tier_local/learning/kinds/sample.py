"""The sample of the data from which a `ModuleKind` suggests a draft.

The draft gets the names of columns, and what `tier_local.learning.data.disclosure` allows: rounded scales and
ranges, common labels and categories, and the labels' rounded frequencies.
"""

import json
import random
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence, Set
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from typing import Any

from pydantic import ValidationError

from contracts.sanitize import describe_validation_error, sanitize_line
from contracts.task.data import ModuleData
from contracts.task.defaults import get_setting
from contracts.task.dictionary import MAX_GROUPS
from contracts.task.tags import get_tags
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import (
    MISSING_CATEGORIES,
    are_whole_numbers,
    has_value,
    match_label,
    merge_spellings,
    parse_category,
    parse_cell,
    parse_code,
)
from tier_local.learning.data.dictionary import CellReader
from tier_local.learning.data.dictionary_check import DictionaryCheck
from tier_local.learning.data.dictionary_draft import (
    MISSING_WORDS,
    Doubts,
    Texts,
    parse_column,
    propose_dictionary,
)
from tier_local.learning.data.disclosure import (
    MIN_PATIENTS,
    Tally,
    list_shared,
    require_enough_patients,
    sum_records,
)
from tier_local.learning.data.identifier_columns import (
    explain_identifier_name,
    find_identifying_columns,
    require_known_patients,
)
from tier_local.learning.data.image_scale import IMAGE_KINDS, propose_scale
from tier_local.learning.data.invented import propose_invented_dictionary
from tier_local.learning.data.layout import SITE_COLUMNS, Header
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.data.tables import PooledTable
from tier_local.learning.data.trainer_columns import infer_column_types
from tier_local.learning.data.unfit_inputs import Objection, find_unfit_inputs, is_site_name
from tier_local.learning.data.units import is_unit
from tier_local.learning.kinds.base import DraftRequest
from tier_local.learning.kinds.features import round_shares
from tier_local.learning.kinds.fields import TARGET_ROLES, FieldLayout
from tier_local.learning.kinds.sample_columns import explain_names, select_columns

_SAMPLE_RECORDS, _INVENTED_RECORDS = 2000, 400
_SAMPLE_BYTES = 1 << 28
"""Limits a sample of large records, such as radiographs, to fewer."""
_MAX_READINGS = 1000
"""Of one patient's series."""
_NEGATIVE_LABELS = {
    *(
        "0",
        "false",
        "n",
        "no",
        "none",
        "negative",
        "normal",
        "benign",
        "healthy",
        "absent",
        "alive",
        "survived",
    )
}
_ELEMENT = re.compile(r"\.[0-9]+$")


class Sample:
    """A random sample with one record per patient, and without the columns that identify patients.

    Args:
        request: The data, and the user's choices.
        inputs: The usual names of the input column; None takes all columns that have no other role.
        targets: The usual names of the target column.
        has_labels: Whether the target is a label.

    Attributes:
        section: The draft's `data` section, with the columns, their dictionary and any labels.
        columns: The user's column names that the draft remembers.
        rows: The sampled records, with the values of the dictionary. Invented ones are repeated.
        records: The number of all usable records, as `sum_records` limits it.
        patients: The number of their patients.
        rejected: The number of unusable records, by reason.

    Raises:
        InvalidInputError: The patients are unknown or too few, or a column is missing.
    """

    rows: list[dict[str, Any]]

    def __init__(
        self, request: DraftRequest, inputs: Sequence[str] | None, targets: Sequence[str], *, has_labels: bool
    ) -> None:
        named, header = request.columns, Header(request.files[0])
        self.columns = {role: name for role, name in named.items() if role not in ("inputs", *TARGET_ROLES)}
        self.section = dict(request.settings["data"])
        self.section |= select_columns(header, request, inputs, targets)
        if get_tags(self.section["kind"]).has_censoring:
            self.columns.pop("event", None)
        self.rejected, self._labels, self._whole_labels = Counter[str](), Tally[str](), Tally[str]()
        described = get_setting(self.section, "options.features")
        self._described = set(described if isinstance(described, Mapping) else ())
        self._described |= {name for name, each in request.dictionary.items() if "categories" in each}
        is_guess = inputs is None and "inputs" not in named
        self._chosen = {*self._described, *request.dictionary} if is_guess else set(self.section["inputs"])
        self._doubts, self._has_labels = Doubts(), has_labels
        self._withheld: dict[str, str] = {}

        self._leave_out(explain_names(header, self.section["inputs"], self._chosen), request.warn)
        layouts = self._detect_layouts(request)
        self._units = {
            name: unit for each in layouts.values() for name, unit in each.units.items() if is_unit(unit)
        }
        if has_readings := all(each.has_readings for each in layouts.values()):
            # Before readings are averaged, which would blend a missing code with real values.
            names = [name for name in self._list_described(request, inputs) if name not in self._withheld]
            readings = _collect_readings(layouts, names)
            self._describe(request, {name: [*each] * request.copies for name, each in readings.items()})
        constant = self._read(request, layouts)
        if inputs is None:
            names = [name for name in self.section["inputs"] if name not in self._withheld]
            cells = {name: [row[name] for row in self.rows] for name in names}
            self._leave_out(_find_identifying(cells, constant, request.copies), request.warn)
        if has_labels:
            self._choose_labels()
        if not has_readings:
            self._describe(request, self._collect_cells(request, inputs))
        self._convert(request)
        if inputs is None:
            self._leave_out_unfit(request, header)
        data = parse_data(self.section)
        for name in data.inputs if data.kind in IMAGE_KINDS else ():
            if name in request.dictionary:
                raise InvalidInputError(
                    f"{name!r} holds images; give their window, unit and modality with --option"
                )
            images = [row[name] for row in self.rows]
            self.section["options"] = propose_scale(images, data.options, partial(self._doubts.add, name))
        self._report_inputs(data, request.warn)
        self._doubts.report([*data.columns, *data.subgroup_columns], request.warn)
        self.rows = [{name: row[name] for name in data.columns} for row in self.rows]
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
                    "of --column inputs, or give its scale with --option features=JSON or its categories "
                    "with --dictionary"
                )
        self.refuse_rare_values(options)
        return options

    def refuse_rare_values(self, options: Mapping[str, Any], chosen: object = ()) -> None:
        """Raise `InvalidInputError` if options quote a rare cell that the user has not `chosen`."""
        columns = parse_data(self.section).columns
        if copied := set(_iter_texts(options)).difference([""], _iter_texts([columns, chosen])):
            pairs = (
                (text, at)
                for at, row in enumerate(self.rows)
                for cell in _iter_cells(list(row.values()))
                for text in {cell, cell.removesuffix(".0")}
            )
            tally = Tally(pair for pair in pairs if pair[0] in copied)
            if tally.count_patients().keys() - tally.find_shared():
                raise InvalidInputError(
                    f"the kind copied an identifier, or a value that fewer than {MIN_PATIENTS} "
                    "patients share; it must select values with `collegium.plugin.list_shared`"
                )

    def _detect_layouts(self, request: DraftRequest) -> dict[RowFile, FieldLayout]:
        for name in request.subgroups:
            if reason := explain_identifier_name(name):
                raise InvalidInputError(f"{name!r} cannot form subgroups ({reason})")
        # Any groups will do to read the columns.
        data = parse_data(self.section | {"subgroups": {name: {"cuts": [0]} for name in request.subgroups}})
        if unknown := request.dictionary.keys() - {*data.columns, *data.subgroups}:
            raise InvalidInputError(
                f"the dictionary describes {min(unknown)!r}, which the task does not read"
            )
        layouts = {file: FieldLayout.detect(file, data, self.columns) for file in request.files}
        require_known_patients(layouts, one_row_per_person=request.one_row_per_person)
        return layouts

    def _read(self, request: DraftRequest, layouts: Mapping[RowFile, FieldLayout]) -> set[str]:
        """Draw the sample, and return the columns that are the same in each patient's several records."""
        known = self.section.get("dictionary", {}) | self._describe_labels(request)
        columns = next(iter(layouts.values())).data.columns
        data = parse_data(
            self.section | {"dictionary": {name: known[name] for name in columns if name in known}}
        )
        generator, kept = random.Random(0), dict[Hashable, tuple[float, dict[str, Any], str | None]]()
        limit = _INVENTED_RECORDS if request.is_invented else _SAMPLE_RECORDS
        records, constant, check = Counter[Hashable](), set(data.inputs), DictionaryCheck(data, {})
        rows = ((file, row) for file, layout in layouts.items() for row in check.read(file, layout))
        for file, row in rows:
            try:
                fields = dict(row.require_fields())
                patient = fields.get("patient", len(records))
                if self._has_labels:
                    fields[data.target] = parse_code(data.target, fields[data.target])
                if not has_value(fields[data.target]):
                    raise InvalidRecordError(data.target, "missing")
                for copy in range(request.copies if self._has_labels else 0):
                    self._labels.add(fields[data.target], (patient, copy))
                    self._whole_labels.add(fields[data.target].removesuffix(".0"), (patient, copy))
            except InvalidRecordError as error:
                self.rejected[str(error)] += 1
                continue
            records[patient] += 1
            lowest, earlier, _ = kept.get(patient, (1.0, None, None))
            if earlier is not None:
                constant = {name for name in constant if fields[name] == earlier[name]}
            if (key := generator.random()) < lowest:
                kept[patient] = key, fields, file.sites[row.number] if isinstance(file, PooledTable) else None
            size_bytes = sum(len(each) for each in fields.values() if isinstance(each, str))
            limit = min(limit, max(3 * MIN_PATIENTS, _SAMPLE_BYTES // (request.copies * size_bytes + 1)))
            if len(kept) > 2 * limit:
                kept = dict(sorted(kept.items(), key=lambda item: item[1][0])[:limit])
        if data.event and (contradictions := check.review()[0]):
            raise InvalidInputError(contradictions[0])
        require_enough_patients(len(records) * request.copies, self.rejected)
        self.rows = [dict(fields) for _ in range(request.copies) for _, fields, _ in kept.values()]
        self._sites = [site for *_, site in kept.values() if site] * request.copies
        self.records, self.patients = sum_records(records), len(records)
        return constant if records.total() >= 2 * len(records) else set()

    def _choose_labels(self) -> None:
        target, spellings = self.section["target"], self._labels.count_rows().keys()
        is_whole = target not in self._described and _unify_numbers(target, spellings, self._doubts)
        self.section |= _select_labels(self._whole_labels if is_whole else self._labels, target, self._doubts)
        for row in self.rows:
            row[target] = parse_category(target, row[target], self.section["labels"])

    def _describe_labels(self, request: DraftRequest) -> dict[str, Any]:
        """Return the user's entry for a target with labels, if any."""
        entry = request.dictionary.get(target := self.section["target"])
        return {target: {"type": "string"} | entry} if entry and self._has_labels else {}

    def _list_described(self, request: DraftRequest, inputs: Sequence[str] | None) -> list[str]:
        """Return a table's or a series' columns, and those that the user has described or cut."""
        names = [*([] if inputs else [*self.section["inputs"], self.section["target"]]), *request.dictionary]
        names += (name for name, each in request.subgroups.items() if each.get("cuts"))
        return list(dict.fromkeys(names))

    def _collect_cells(self, request: DraftRequest, inputs: Sequence[str] | None) -> dict[str, Texts]:
        """Return the sampled cells of the columns that get an entry in the dictionary."""
        cells: dict[str, Texts] = {}
        for name in self._list_described(request, inputs):
            own = [row[name] for row in self.rows]
            # Hundreds of entries for an embedding would tell a hospital nothing.
            is_element = _ELEMENT.search(name) and all(isinstance(each, int | float | None) for each in own)
            is_nested = inputs is None and any(isinstance(_parse_series(each), list | dict) for each in own)
            if name in request.dictionary or not (is_element or is_nested or name in self._withheld):
                cells[name] = [] if name in self._withheld else [_list_texts(each) for each in own]
        return cells

    def _describe(self, request: DraftRequest, cells: Mapping[str, Texts]) -> None:
        """Propose the dictionary for these columns."""
        target, given = self.section["target"], dict(request.dictionary)
        with_cuts = (name for name, each in request.subgroups.items() if each.get("cuts"))
        for name in (*self._described, *with_cuts):
            if "categories" not in (own := given.get(name, {})):
                given[name] = {"type": "number"} | own
        skipped = (target if self._has_labels else None, self.section.get("event"))
        cells = {name: texts for name, texts in cells.items() if name not in skipped}
        for name, texts in cells.items():
            if name not in self._described and _unify_numbers(name, {*chain(*texts)}, self._doubts):
                cells[name] = [[text.removesuffix(".0") for text in each] for each in texts]
        if request.has_own_trainer:
            # A script expects the values of its own files.
            for name in cells:
                given[name] = {"missingValues": [], "constraints": {}} | given.get(name, {})
        propose = propose_invented_dictionary if request.is_invented else propose_dictionary
        entries = propose(cells, given, self._doubts, targets=[target])
        for name in self._units.keys() & entries.keys():
            if entries[name]["type"] != "string" and "unit" not in given.get(name, {}):
                entries[name]["unit"] = self._units[name]
        entries |= {name: {"type": "string"} | given[name] for name in given if name in skipped}
        if entries:
            self.section["dictionary"] = entries

    def _convert(self, request: DraftRequest) -> None:
        """Give the rows the dictionary's values, and complete the subgroups from them."""
        entries = self.section.get("dictionary", {})
        for name, entry in entries.items():
            reader = CellReader(name, parse_column(name, entry))
            for row in self.rows:
                with suppress(InvalidRecordError):
                    row[name] = reader.convert(row[name])
        for name, subgroup in request.subgroups.items():
            if not (subgroup or "categories" in entries.get(name, ())):
                texts = [] if name in self._withheld else [_list_texts(row[name]) for row in self.rows]
                if _unify_numbers(name, {*chain(*texts)}, self._doubts):
                    texts = [[text.removesuffix(".0") for text in each] for each in texts]
                shared = list_shared(texts)
                covered = sum(text in shared for each in texts for text in each)
                if not 2 <= len(shared) <= MAX_GROUPS or covered < 0.8 * sum(map(len, texts)):
                    raise InvalidInputError(
                        f"{name!r} does not have 2 to {MAX_GROUPS} values that {MIN_PATIENTS} patients "
                        f"share; give its cut points or categories, as in --subgroup {name}=65,80"
                    )
                subgroup = {"categories": shared}
            self.section.setdefault("subgroups", {})[name] = subgroup

    def _report_inputs(self, data: ModuleData, warn: Callable[[str], None]) -> None:
        heading = "inputs, in a sample of the usable rows (to overrule a type, use --dictionary):"
        warn("\n".join([heading, *_describe_inputs(data, self.rows)]))
        for name in data.inputs:
            if all(_is_missing(row[name]) for row in self.rows):
                self._doubts.add(name, "empty in every row that has an outcome; put both on one row")

    def _leave_out_unfit(self, request: DraftRequest, header: Header) -> None:
        """Remove the guessed inputs that give away the outcome or the hospital, and warn of the others."""
        inputs = self.section["inputs"]
        # Such a column is still here only if the user has said that it is no site column.
        restored = None if self._sites else header.find(SITE_COLUMNS)
        named = {
            name: [str(row[name]) for row in self.rows]
            for name in inputs
            if is_site_name(name) and name != restored
        }
        sites = self._sites or max(named.values(), key=lambda each: len(set(each)), default=[])
        # In invented rows, an input predicts the outcome perfectly by accident or by design.
        found = {} if request.is_invented else find_unfit_inputs(parse_data(self.section), self.rows, sites)
        found |= dict.fromkeys(named, Objection("names the hospital or its country"))
        dropped = {name for name, each in found.items() if each.is_decisive and name not in self._chosen}
        if request.has_own_trainer or len(dropped) == len(inputs):
            dropped = set()
        for name, each in found.items():
            if name not in dropped:
                self._doubts.add(name, f"{each.reason}; to leave it out, pass --column inputs=A,B,C")
        remedy = "to keep it, list it in --column inputs=A,B,C"
        self._leave_out(
            {name: f"{found[name].reason}; {remedy}" for name in inputs if name in dropped}, request.warn
        )
        for name in dropped.difference(request.subgroups):
            self.section.get("dictionary", {}).pop(name, None)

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


def _find_identifying(cells: Mapping[str, Sequence[Any]], constant: set[str], copies: int) -> dict[str, str]:
    """Return the columns that identify patients. Repeating rows would hide that all have another value."""
    found = find_identifying_columns(cells, constant)
    if copies > 1:
        once = {name: own[: len(own) // copies] for name, own in cells.items()}
        varied = {name: own for name, own in once.items() if len(set(map(str, own))) >= 3 * MIN_PATIENTS}
        found |= find_identifying_columns(varied, constant)
    return found


def _list_texts(cell: Any) -> list[str]:
    """Return a cell as text, or the readings of its series; without the missing ones."""
    return list(islice(filter(None, _iter_cells(_parse_series(cell))), _MAX_READINGS))


def _parse_series(cell: Any) -> Any:
    """Return a list that is written as text. Any other cell stays, such as the age band "[50-60)"."""
    return parse_cell(cell) if isinstance(cell, str) and cell.startswith("[") else cell


def _unify_numbers(name: str, texts: Set[str], doubts: Doubts) -> bool:
    """Return whether 1.0 is 1 in a column with these values, and say so if it has both spellings."""
    if (is_whole := are_whole_numbers(texts)) and any(f"{text}.0" in texts for text in texts):
        doubts.add(name, "whole numbers with and without .0 are read alike; for codes, list the categories")
    return is_whole


def _describe_inputs(data: ModuleData, rows: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    """Yield each input's type and its share of missing values. A vector's elements share a line."""
    columns = defaultdict[str, list[str]](list)
    for name in data.inputs:
        columns[name if name in data.dictionary else _ELEMENT.sub("", name)].append(name)
    width = max(map(len, columns), default=0)
    for name, parts in columns.items():
        cells = [row[part] for row in rows for part in parts]
        if (entry := data.dictionary.get(name)) is None:
            reading = "as it is" if len(parts) == 1 else f"{len(parts)} numbers"
        else:
            reading = f"string, {len(entry.categories)} categories" if entry.categories else entry.type
        missing = sum(map(_is_missing, cells)) / len(cells)
        yield sanitize_line(f"  {name:{width}}  {missing:4.0%} missing  {reading}")


def _is_missing(cell: Any) -> bool:
    return not has_value(cell) or (isinstance(cell, str) and cell.strip() in MISSING_CATEGORIES)


def _collect_readings(layouts: Mapping[RowFile, FieldLayout], names: Sequence[str]) -> dict[str, Texts]:
    """Return the first patients' cells from tables with one reading per row."""
    cells = defaultdict[str, dict[Hashable, list[str]]](dict)
    for file, layout in layouts.items():
        for row in map(layout.select, file.rows()):
            if isinstance(fields := row.fields, Mapping):
                for name in names:
                    if (patient := fields.get("patient")) in cells[name] or len(
                        cells[name]
                    ) < _SAMPLE_RECORDS:
                        own = cells[name].setdefault(patient, [])
                        own += _list_texts(fields[name])[: _MAX_READINGS - len(own)]
    return {name: list(each.values()) for name, each in cells.items()}


def _select_labels(tally: Tally[str], target: str, doubts: Doubts) -> dict[str, Any]:
    """Return a new task's `labels` and `expected_shares`. Of two labels, the second is the positive one."""
    patients = merge_spellings(tally.count_patients())
    labels = sorted(filter(None, tally.find_shared().intersection(patients)))
    if len(labels) < 2:
        raise InvalidInputError(
            f"{target!r} needs two labels that {MIN_PATIENTS} patients share and that hold no identifier"
        )
    if len(labels) == 2:
        labels.sort(key=lambda label: (label.casefold() not in _NEGATIVE_LABELS, -patients[label]))
    for label in labels:
        is_code = len(labels) == 3 and label in ("-1", "9", "99", "999")
        if is_code or (MISSING_WORDS.fullmatch(label) and len(labels) > 2):
            doubts.add(
                target, f"the label {label!r} may mean missing; if so, set missingValues with --dictionary"
            )
    records = Counter[object]()
    for spelling, count in tally.count_rows().items():
        records[match_label(spelling, labels)] += count
    return {"labels": labels, "expected_shares": round_shares({label: records[label] for label in labels})}


def _iter_texts(value: Any) -> Iterator[str]:
    """Yield the strings in JSON data, including its keys, spelt as `_iter_cells` spells a cell."""
    if isinstance(value, str):
        yield parse_code("", value)
    elif isinstance(value, Mapping | list | tuple):
        for part in value.items() if isinstance(value, Mapping) else value:
            yield from _iter_texts(part)


def _iter_cells(value: Any) -> Iterator[str]:
    """Yield a cell as text, or each item of its list."""
    if isinstance(value, str) and isinstance(parsed := _parse_series(value), list):
        yield value
        value = parsed
    if isinstance(value, Mapping | list):
        for part in value.values() if isinstance(value, Mapping) else value:
            yield from _iter_cells(part)
    else:
        with suppress(InvalidRecordError):
            yield parse_code("", value)
