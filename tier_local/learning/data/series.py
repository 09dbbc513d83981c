"""Conversion of a table with one reading per row, such as OMOP's MEASUREMENT, to regular series."""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from statistics import fmean

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import parse_number
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.rows import Row
from tier_local.learning.data.times import Minutes, choose_order, parse_time

CONCEPT = "measured concept"
"""The optional field that says what a row measures."""
_MAX_GAP_STEPS = 100
_MAX_SERIES_VALUES = 20_000
"""Keeps a record well below its size limit."""

_Reading = tuple[float, int, list[float | None]]
"""The time in minutes, the row's number, and the value of each column: None if missing, NaN if invalid."""


def collect_series(
    rows: Iterable[Row], columns: Sequence[str], step_minutes: float, constants: Sequence[str]
) -> Iterator[Row]:
    """Yield the unusable rows, and then one row for each series, with a list in each column.

    Readings in the same step are averaged, and a step without any, or with an invalid one, is None. A long
    gap starts a new series.

    Args:
        rows: In any order, each with `patient`, `time` and the columns.
        columns: The names of the measured values.
        step_minutes: The interval of the series.
        constants: Columns that describe the patient. A series keeps those of its first reading.

    Raises:
        InvalidInputError: The rows measure different things, or their times are ambiguous.
    """
    concepts, described = set(), {}
    times, parsed = list[Minutes](), list[tuple[str, int, list[float | None]]]()
    by_patient: defaultdict[str, list[_Reading]] = defaultdict(list)
    for row in rows:
        try:
            fields = row.require_fields()
            concepts.add(str(fields.get(CONCEPT)))
            values = [_parse_value(column, fields[column]) for column in columns]
            times.append(parse_time(fields["time"]))
            parsed.append((fields["patient"], row.number, values))
            if constants:
                described[row.number] = {name: fields[name] for name in constants}
        except InvalidRecordError as error:
            yield Row(row.number, error)
    if len(concepts) > 1:
        raise InvalidInputError("the table holds several kinds of measurement; select the rows of one")
    for minutes, (patient, number, values) in zip(choose_order(times), parsed, strict=True):
        by_patient[patient].append((minutes, number, values))
    for patient, readings in by_patient.items():
        for steps in _cut(sorted(readings), step_minutes, _MAX_SERIES_VALUES // len(columns)):
            series = {
                column: [_average(step, index) for step in steps] for index, column in enumerate(columns)
            }
            number = steps[0][0][1]
            yield Row(number, {**series, **described.get(number, {}), "patient": patient})


def _cut(readings: Sequence[_Reading], step_minutes: float, max_steps: int) -> Iterator[list[list[_Reading]]]:
    steps: list[list[_Reading]] = []
    for reading in readings:
        position = round((reading[0] - steps[0][0][0]) / step_minutes) if steps else 0
        if position >= min(max_steps, len(steps) + _MAX_GAP_STEPS):
            yield steps
            steps, position = [], 0
        steps += ([] for _ in range(len(steps), position + 1))
        steps[position].append(reading)
    yield steps


def _average(readings: Sequence[_Reading], column: int) -> float | None:
    present = [value for *_, values in readings if (value := values[column]) is not None]
    return fmean(present) if present and not any(map(math.isnan, present)) else None


def _parse_value(column: str, cell: object) -> float | None:
    number = parse_number(column, cell)
    # Only `DictionaryCheck` gives a float that is NaN.
    return None if math.isnan(number) and not isinstance(cell, float) else number
