"""The comparison of a site's data with a task's data dictionary.

A few invalid cells reject their records, with a warning. Many are a contradiction, which refuses the data.
Messages quote the task, and never a cell, except for a well-known missing code.
"""

import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import numpy as np

from contracts.sanitize import join_names, quote, quote_all, sanitize_line
from contracts.task.data import Data
from contracts.task.dictionary import Column
from tier_local.common.errors import DictionaryError, InvalidInputError
from tier_local.learning.data.cells import EVENT_CODES, has_value
from tier_local.learning.data.dictionary import CellReader, Finding, InvalidValueError, describe_range
from tier_local.learning.data.dictionary_draft import find_missing_codes, is_zero_apart
from tier_local.learning.data.identifier_columns import split_words
from tier_local.learning.data.image_scale import IMAGE_KINDS, ImageReader, explain_finding, parse_scale
from tier_local.learning.data.layout import Layout, get_nested
from tier_local.learning.data.mapping import ColumnMapping
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.data.rows import Row
from tier_local.learning.data.tables import PooledTable
from tier_local.learning.data.units import normalize_unit

_MAX_TYPOS, _MAX_TYPO_SHARE = 2, 0.1
"""Invalid cells contradict the dictionary if they exceed both."""
_LABEL_ROLE = "completion"
_MIN_VALUES = 10
"""Fewer say too little about a unit or a spelling."""
_UNIT_RATIO = 6
"""Below that of most pairs of units, such as 7.5 mmHg per kPa, and above that of adults to most children."""
_AGE = re.compile(r"(^|_)(age|alter)(_|$)")
_CONFIRM = "; if they are right, set confirmed = true there"
_LEFT_OUT = ", or else no model learns from or judges their records"
_MISSING_CODE = f"looks like a code for missing values; add it to missingValues in the mapping{_CONFIRM}"


@dataclass
class _Tally:
    """The values of one column at one site."""

    valid: Counter[Any] = field(default_factory=Counter)
    unlisted: Counter[str] = field(default_factory=Counter)
    findings: Counter[Finding] = field(default_factory=Counter)
    first: dict[Finding, str] = field(default_factory=dict)
    total: int = 0
    blanks: int = 0

    def add(self, location: str, value: Any, finding: Finding | None) -> None:
        self.total += 1
        if finding in (None, Finding.LIMIT):
            self.valid[value] += 1
        elif finding is Finding.UNLISTED:
            self.unlisted[value] += 1
        if finding:
            self.findings[finding] += 1
            self.first.setdefault(finding, location)

    def is_frequent(self, finding: Finding) -> bool:
        return self.findings[finding] > max(_MAX_TYPOS, _MAX_TYPO_SHARE * self.total)


@dataclass(frozen=True)
class _Problem:
    text: str
    refuses: bool = False
    finding: Finding | None = None


class DictionaryCheck:
    """Converts rows to a task's values, and collects what disagrees with its dictionary and its labels.

    Args:
        data: The task's `data` section.
        rules: The site's mapping, by the task's column.

    Raises:
        InvalidInputError: The mapping does not fit the task.
    """

    def __init__(self, data: Data, rules: Mapping[str, ColumnMapping]) -> None:
        names = (*data.columns, *data.subgroup_columns)
        self._columns, self._outcomes, self._event = set(data.columns), data.outcomes, data.event
        self._readers = {
            name: CellReader(name, column, rules.get(name))
            for name in names
            if (column := _describe_column(data, name, rules.get(name)))
        }
        # A draft has no options while it draws its sample.
        if data.kind in IMAGE_KINDS and (options := getattr(data, "options", None)):
            name = data.columns[0]
            self._readers[name] = ImageReader(name, parse_scale(options), rules.get(name))
        if data.labels and not names and (own := rules.get(_LABEL_ROLE)):
            # A language model's task names no columns, so a role stands for that of its labels.
            names, listed = (_LABEL_ROLE,), {"categories": data.labels, "allow_other": True}
            self._readers[_LABEL_ROLE] = CellReader(
                _LABEL_ROLE, Column(type="string").model_copy(update=listed), own
            )
        self._tallies = {name: defaultdict[str, _Tally](_Tally) for name in self._readers}
        self._units: dict[tuple[str, bool], str] = {}
        """The unit that the files state for a column, by its name and whether the unit is a concept's id."""
        errors = [
            f"{name!r} is no column of the task, and a role takes only a name"
            for name in rules
            if name not in names
        ]
        errors += (each for reader in self._readers.values() for each in self._check_mapping(reader))
        if errors:
            raise InvalidInputError(sanitize_line(f"the mapping: {'; '.join(errors)}"))

    def read(self, file: RowFile, layout: Layout) -> Iterator[Row]:
        """Return a file's records with the task's values. One with an invalid value holds the error.

        Raises:
            InvalidInputError: The file states another unit for a column than an earlier file does.
        """
        for name, unit in layout.units.items():
            other = self._units.setdefault((name, unit.isdecimal()), unit)
            if normalize_unit(other) != normalize_unit(unit):
                raise InvalidInputError(
                    f"{file.path} has another unit for {name!r} than an earlier file; convert it"
                )
        rows = layout.read(file, partial(self._convert, file, layout.has_readings))
        if self._columns or _LABEL_ROLE not in self._readers:
            return rows
        return map(partial(self._translate_label, layout.columns.get(_LABEL_ROLE, ())), rows)

    def _translate_label(self, names: tuple[str, ...], row: Row) -> Row:
        try:
            fields, read = row.require_fields(), self._readers[_LABEL_ROLE].read
            return replace(row, fields={**fields, **{name: read(get_nested(fields, name)) for name in names}})
        except InvalidRecordError as error:
            return replace(row, fields=error)

    def _convert(
        self, file: RowFile, is_reading: bool, fields: Mapping[str, Any], number: int
    ) -> dict[str, Any]:
        location = f"{file.path.name} {file.unit} {number}"
        site = file.sites[number] if isinstance(file, PooledTable) else ""
        return self.convert(fields, location, site, is_reading=is_reading)

    def convert(
        self, fields: Mapping[str, Any], location: str, site: str = "", *, is_reading: bool = False
    ) -> dict[str, Any]:
        """Return one row with the task's values. In one reading of a series, an invalid value becomes NaN.

        Raises:
            InvalidRecordError: A number is unreadable, or an input or an outcome is invalid.
        """
        converted, errors = dict(fields), list[InvalidRecordError]()
        for name, reader in self._readers.items():
            if name in fields:
                tally = self._tallies[name][site]
                try:
                    value = reader.read(fields[name], partial(tally.add, location))
                except InvalidValueError as error:
                    # Any other column only forms subgroups.
                    value = math.nan if name in self._columns else None
                    errors += [error] if name in self._columns and not is_reading else []
                tally.blanks += value is None and not has_value(fields[name])
                converted[name] = value
                if isinstance(value, str) and reader.column.type != "string":
                    errors.append(InvalidRecordError(name, "not a number with a decimal point, such as 5.4"))
        if errors:
            raise errors[0]
        return converted

    def review(self) -> tuple[list[str], list[str]]:
        """Return the contradictions and the warnings about the converted rows. Each site is judged alone."""
        contradictions, warnings = list[str](), list[str]()
        for name, reader in self._readers.items():
            found = defaultdict[_Problem, dict[str, _Tally]](dict)
            for site, tally in self._tallies[name].items():
                for problem in self._judge(reader, tally):
                    found[problem][site] = tally
            for problem, tallies in found.items():
                (contradictions if problem.refuses else warnings).append(_format(name, problem, tallies))
        return contradictions, warnings

    def find_contradicted_column(self) -> str | None:
        """Return the first column about which `review` has a contradiction, if any."""
        for name, reader in self._readers.items():
            for tally in self._tallies[name].values():
                if any(problem.refuses for problem in self._judge(reader, tally)):
                    return name
        return None

    def list_empty_inputs(self) -> list[str]:
        """Return the inputs that had no value in any converted row, unless the mapping calls them absent."""
        return [
            name
            for name, reader in self._readers.items()
            if name not in self._outcomes
            and not reader.own.absent
            and not any(tally.total for tally in self._tallies[name].values())
        ]

    def _check_mapping(self, reader: CellReader) -> Iterator[str]:
        name, column, own = reader.name, reader.column, reader.own
        if isinstance(reader, ImageReader):
            yield from reader.check_mapping()
        elif own.is_numeric and column.type == "string":
            yield f"{name!r} holds no numbers, so translate it with values"
        if own.absent and name in self._outcomes:
            yield f"the outcome {name!r} cannot be absent"
        if own.unit not in (None, column.unit) and not own.model_fields_set & {"factor", "offset"}:
            yield f"{name!r} needs a factor from {own.unit} to {column.unit or 'the unit of the task'}"
        for value in own.values.values():
            CellReader(name, column).convert(value, partial((tally := _Tally()).add, ""))
            if tally.findings:
                yield f"{value!r} is not a value that the task has for {name!r}"

    def _judge(self, reader: CellReader, tally: _Tally) -> Iterator[_Problem]:
        is_outcome = reader.name in self._outcomes
        if isinstance(reader, ImageReader):
            yield from _judge_images(reader, tally)
        elif reader.column.type != "string":
            written, concept = (self._units.get((reader.name, is_id)) for is_id in (False, True))
            yield from _judge_unit(reader, written or concept)
            yield from _judge_invalid_numbers(reader.column, tally)
            yield from _judge_distribution(reader, tally.valid)
        elif tally.unlisted and reader.name == self._event:
            # In R, 1 is censored and 2 is dead. Rejecting only the 2s would turn survivors into events.
            text = "are neither 1 for the event nor 0 for censoring; recode the whole column"
            yield _Problem(text, True, Finding.UNLISTED)
        elif tally.unlisted:
            yield from (_judge_labels if is_outcome else _judge_categories)(reader, tally)
        elif reader.name == self._event or (is_outcome and len(reader.column.categories) == 2):
            yield from _judge_blank_outcomes(reader, tally)


def refuse_contradictions(contradictions: list[str]) -> None:
    """Raise `DictionaryError` if there are any."""
    if contradictions:
        title = "the data contradicts the task's dictionary; correct it, or pass a mapping file (--mapping):"
        raise DictionaryError("\n  ".join([title, *contradictions]))


def _describe_column(data: Data, name: str, own: ColumnMapping | None) -> Column | None:
    """Return a column's entry, completed from the labels and the subgroups; None if nothing applies to it."""
    column, subgroup = data.dictionary.get(name), data.subgroups.get(name)
    listed = {data.columns[-1]: data.labels, data.event: tuple(filter(None, EVENT_CODES))}.get(name)
    if (
        subgroup
        and name in data.subgroup_columns
        and not (column and (column.categories or column.type != "string"))
    ):
        listed = subgroup.categories
    if listed:
        # Not validated, because a task can have more labels than an entry has categories.
        changes = {"type": "string", "categories": listed, "allow_other": True}
        return (column or Column(type="string")).model_copy(update=changes)
    if column is None and ((own and own.is_numeric) or (subgroup and subgroup.cuts)):
        return Column(type="number")
    return column or (Column(type="string") if own else None)


def _judge_unit(reader: CellReader, stated: str | None) -> Iterator[_Problem]:
    """Compare the unit in a file's column of units with the mapping's, or else with the task's."""
    own = reader.own
    expected = own.unit or (None if own.model_fields_set & {"factor", "offset"} else reader.column.unit)
    if stated and expected and not own.confirmed and normalize_unit(stated) != normalize_unit(expected):
        found = "a code for its unit that may not mean" if stated.isdecimal() else "another unit than"
        text = f"the file states {found} {quote(expected)}; give a factor in the mapping{_CONFIRM}"
        yield _Problem(text, True)


def _judge_invalid_numbers(column: Column, tally: _Tally) -> Iterator[_Problem]:
    allowed = describe_range(column) + _format_unit(column)
    texts = {
        Finding.DECIMAL_COMMA: 'have a comma; set decimalChar = "," or groupChar = "," in the mapping',
        Finding.NOT_A_NUMBER: "are not numbers; list them under values or missingValues in the mapping",
        Finding.OUT_OF_RANGE: (
            f"are not {allowed}; give a factor, values or missingValues in the mapping, or if they are "
            "right, have the task's author widen the range"
        ),
    }
    for finding in tally.findings:
        if finding is Finding.LIMIT:
            yield _Problem("have a sign such as < or >, and are read as the limit itself", False, finding)
        elif tally.is_frequent(finding):
            yield _Problem(texts[finding], True, finding)
        else:
            yield _Problem(texts[finding] + _LEFT_OUT, False, finding)


def _judge_distribution(reader: CellReader, counts: Counter[Any]) -> Iterator[_Problem]:
    """Look for missing codes and other units among numbers that are within the range."""
    if reader.own.confirmed or not counts:
        return
    for code in find_missing_codes(counts, _MAX_TYPOS + 1):
        low, high = reader.column.typical or (-math.inf, math.inf)
        is_implausible = bool(str(reader.column.constraints)) and (code < 0 < low or code > 3 * high > 0)
        is_frequent = counts[code] >= max(_MIN_VALUES, _MAX_TYPO_SHARE * counts.total())
        yield _Problem(f"{code:g} {_MISSING_CODE}", is_implausible and is_frequent)
    if not reader.column.typical:
        return
    (low, high), values_N = reader.column.typical, np.repeat(list(counts), list(counts.values()))
    if low > 0 and (is_zero_apart(counts) or 4 * counts[0] > counts.total()):
        # It can also mean "none", as of a dose. Either way, it says nothing about the unit.
        yield _Problem(f"0 {_MISSING_CODE}")
        if not len(values_N := values_N[values_N != 0]):
            return
    first, median, last = np.quantile(values_N, [0.1, 0.5, 0.9])
    is_apart = len(values_N) >= _MIN_VALUES and (last < low or first > high)
    is_far_N = (values_N < low / _UNIT_RATIO) | (values_N > high * _UNIT_RATIO)
    is_mixed = is_far_N.mean() > (_MAX_TYPO_SHARE if is_far_N.sum() >= _MIN_VALUES else 0.25)
    if not (is_apart or (low > 0 and is_mixed)):
        return
    refuses = False
    # No statistic tells the ages at a children's hospital from those of adults in another unit.
    if is_apart and min(low, first) > 0 and not (last < low and _AGE.search(split_words(reader.name))):
        shift, spread = abs(math.log(median) - (math.log(low) + math.log(high)) / 2), math.log(high / low)
        # Another unit keeps the ratios between patients, which other patients rarely do.
        is_rescaled = math.log(last / first) <= 1.5 * spread
        is_distant = shift >= min(math.log(_UNIT_RATIO), max(math.log(2), 2.5 * spread))
        # A small hospital may admit only one kind of patient.
        is_distant &= len(values_N) >= 3 * _MIN_VALUES or shift >= 2 * spread
        refuses = (is_rescaled and is_distant) or shift >= 2 * math.log(_UNIT_RATIO)
    text = f"many values are far from the typical {low:g} to {high:g}{_format_unit(reader.column)}"
    yield _Problem(f"{text}. For another unit, give a factor in the mapping{_CONFIRM}", refuses)


def _judge_images(reader: ImageReader, tally: _Tally) -> Iterator[_Problem]:
    for finding, count in tally.findings.items():
        # Many scans begin and end with empty slices.
        refuses = 2 * count > tally.total or (finding is not Finding.BLANK and tally.is_frequent(finding))
        if refuses or finding is Finding.BLANK:
            yield _Problem(explain_finding(finding, reader.scale), refuses, finding)


def _judge_categories(reader: CellReader, tally: _Tally) -> Iterator[_Problem]:
    listed = reader.column.categories
    text = f"are not among {quote_all(listed)}; list them under values or missingValues in the mapping"
    if not reader.column.allow_other:
        refuses = tally.is_frequent(Finding.UNLISTED)
        yield _Problem(text if refuses else text + _LEFT_OUT, refuses, Finding.UNLISTED)
    elif not reader.own.confirmed and _is_respelt(listed, tally):
        yield _Problem(text + _CONFIRM, True, Finding.UNLISTED)
    else:
        yield _Problem(f'{text}, or else they count as "other"', False, Finding.UNLISTED)


def _is_respelt(listed: tuple[str, ...], tally: _Tally) -> bool:
    """Return whether unlisted values seem to replace categories, unlike a hospital's own kind of ward."""
    absent = [each.casefold() for each in listed if each not in tally.valid]
    if not absent or tally.unlisted.total() < max(_MIN_VALUES, tally.total / 4):
        return False
    own = [text.casefold() for text, _ in tally.unlisted.most_common(len(listed))]
    is_abbreviated = any(a.startswith(b) or b.startswith(a) for a in own for b in absent)
    is_coded = all(map(str.isdecimal, own)) != all(map(str.isdecimal, listed))
    is_one_for_one = len(own) == len(absent) and len(listed) > 1 and (len(listed) == 2 or not tally.valid)
    return is_abbreviated or is_coded or is_one_for_one


def _judge_labels(reader: CellReader, tally: _Tally) -> Iterator[_Problem]:
    """Refuse what would drop the patients with one outcome. Other unlisted labels only reject their rows."""
    labels, is_common = reader.column.categories, max(tally.unlisted.values()) >= _MIN_VALUES
    lacks_label = len(tally.valid) < len(labels)
    if not reader.own.confirmed and (any if len(labels) == 2 else all)([lacks_label, is_common]):
        text = f"are not among the labels {quote_all(labels)}; list them under values in the mapping"
        yield _Problem(f"{text}, or under missingValues to leave their records out", True, Finding.UNLISTED)


def _judge_blank_outcomes(reader: CellReader, tally: _Tally) -> Iterator[_Problem]:
    """Refuse a check box's export, of which only the patients with the event would be left."""
    is_frequent = tally.blanks >= max(_MIN_VALUES, _MAX_TYPO_SHARE * (tally.total + tally.blanks))
    if is_frequent and len(tally.valid) == 1 and not reader.own.confirmed:
        yield _Problem(
            "many cells are empty, and all others have one outcome. If empty means the other one, "
            'list "" under values in the mapping; if it means unknown, set confirmed = true there',
            True,
        )


def _format_unit(column: Column) -> str:
    return f" in {quote(column.unit)}" if column.unit else ""


def _format(name: str, problem: _Problem, tallies: Mapping[str, _Tally]) -> str:
    counted, (first, *_) = "", tallies.values()
    if finding := problem.finding:
        count = sum(each.findings[finding] for each in tallies.values())
        total = sum(each.total for each in tallies.values())
        counted = f"{count} of {total} values (first: {first.first[finding]}) "
    sites = f" at site {join_names(list(tallies))}" if any(tallies) else ""
    return sanitize_line(f"{name}{sites}: {counted}{problem.text}")
