"""Parsers for the values in a record, which a CSV file stores as text and other formats with their types."""

import csv
import io
import json
import math
import re
from ast import literal_eval
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from datetime import date, time
from decimal import Decimal
from typing import Any

from tier_local.learning.data.records import InvalidRecordError, normalize_accents

_EXCEL_ERRORS = ("#N/A", "#DIV/0!", "#VALUE!", "#REF!", "#NAME?", "#NUM!", "#NULL!")
NULL_CELLS = ("NULL", "NA", "NaN", "nan", "NaT", "<NA>", "\\N", *_EXCEL_ERRORS)
"""Cells that mean a missing value, in any format. "None" and "N/A" are not listed: they can be labels."""
_MISSING = ("", "na", "n/a", "?", ".")
# "Na" is sodium.
MISSING_CATEGORIES = (*_MISSING, "NA", "N/A")
_NAMED_NUMBERS = {"true": 1.0, "false": 0.0} | dict.fromkeys(_MISSING, math.nan)
EVENT_CODES = {"1": 1.0, "true": 1.0, "yes": 1.0, "0": 0.0, "false": 0.0, "no": 0.0, "": math.nan}
_RARE_SPELLING = 0.1
"""A label's spelling is merged into the most common one if it is less frequent than this ratio."""
MAX_MAGNITUDE = 1e18
"""The square of a larger number could overflow float32."""
_GROUPED = re.compile(
    r"(?<![0-9.,])[1-9][0-9]{0,2}([ '\u2019\xa0\u2009\u202f])[0-9]{3}(\1[0-9]{3})*(?=([.,][0-9]+)?$)"
)


class RoundedNumber(float):
    """A number with more digits than its file's type can hold. It is no identifier."""


def parse_cell(value: Any) -> Any:
    """Parse a cell that holds JSON or a Python literal, as pandas writes lists to CSV."""
    if not isinstance(value, str):
        return value
    text = value.strip()
    with suppress(ValueError, RecursionError):
        return (normalize_accents(json.loads(text)) if "\\u" in text else json.loads(text)) if text else None
    with suppress(ValueError, SyntaxError, RecursionError, MemoryError):
        found = literal_eval(text)
        # Require a round trip: NumPy prints lists without commas, which Python would concatenate.
        if repr(found) == text:
            return found
    return value


def parse_text(field: str, value: Any) -> str:
    """Return a cell as text, which is empty if it has no value. Raises `InvalidRecordError`."""
    if isinstance(value, InvalidRecordError):
        raise value
    if isinstance(value, str):
        return value.strip()
    if value is None or (isinstance(value, float | Decimal) and not math.isfinite(value)):
        return ""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int | float | Decimal):
        # Integer columns with missing values are stored as floats.
        return str(int(value)) if value == int(value) else str(value)
    if isinstance(value, date | time):
        return str(value)
    if isinstance(value, list):
        return "\n".join(parse_text(field, part) for part in value)
    raise InvalidRecordError(field, "neither text nor a number")


def parse_code(field: str, value: Any) -> str:
    """Return a cell's one value as it is written; empty if it is missing. Raises `InvalidRecordError`."""
    if isinstance(value, list):
        raise InvalidRecordError(field, "a list, but one value is needed")
    text: str = normalize_accents(parse_text(field, value))
    return "" if text in MISSING_CATEGORIES else text


def parse_category(field: str, value: Any, listed: Collection[str] = ()) -> str:
    """Like `parse_code`, but read 1.0 as 1 if it is not `listed`, and only whole numbers are."""
    text = parse_code(field, value)
    is_float = text.endswith(".0") and text not in listed
    return text.removesuffix(".0") if is_float and are_whole_numbers([text, *listed]) else text


def are_whole_numbers(texts: Iterable[str]) -> bool:
    """Return whether a column's values are whole numbers, which pandas writes as 1.0 if it has a gap.

    In any other column the ending may belong to a code, as in ICD-9's 428.0.
    """
    return all(re.fullmatch(r"-?(0|[1-9][0-9]*)(\.0)?", text) for text in texts if text)


def simplify_number(text: str) -> str:
    """Remove spaces and apostrophes between a number's thousands, and replace a typographic minus sign."""
    return _GROUPED.sub(lambda found: found[0].replace(found[1], ""), text.replace("\u2212", "-"), count=1)


def parse_number(field: str, value: Any) -> float:
    """Return a cell as a number, which is NaN if it is missing. Raises `InvalidRecordError`."""
    if isinstance(value, str):
        value = _NAMED_NUMBERS.get(value.strip().casefold(), simplify_number(value.strip()))
    try:
        number = math.nan if value is None else float(value)
    except (TypeError, ValueError, OverflowError):
        raise InvalidRecordError(field, "not a number with a decimal point, such as 5.4") from None
    if abs(number) > MAX_MAGNITUDE:
        raise InvalidRecordError(field, "too large a number")
    return number


def parse_event(field: str, value: Any) -> float:
    """Return 1 for an event, 0 for censoring, and NaN for an empty cell. Raises `InvalidRecordError`."""
    if (text := parse_category(field, value).casefold()) not in EVENT_CODES:
        raise InvalidRecordError(field, "neither 1 for the event nor 0 for censoring")
    return EVENT_CODES[text]


def parse_list(field: str, value: Any) -> list[Any]:
    """Return a cell that holds a list, or a list written as JSON. Raises `InvalidRecordError`."""
    if not isinstance(items := parse_cell(value), list):
        raise InvalidRecordError(field, "not a list; in a table, the cell must contain JSON")
    return items


def format_csv(rows: Sequence[dict[str, Any]]) -> str:
    """Return rows of JSON values as CSV that is safe to open in a spreadsheet. `error` comes last."""
    names = sorted(dict.fromkeys(name for row in rows for name in row), key=lambda name: name == "error")
    cells = ([_format_cell(row[name]) if name in row else "" for name in names] for row in rows)
    return "".join(map(_format_line, [list(map(_format_cell, names)), *cells]))


def _format_line(cells: Sequence[str]) -> str:
    # The writer quotes only the characters of its own line end, which by default are both.
    csv.writer(text := io.StringIO()).writerow(cells)
    return text.getvalue().removesuffix("\r\n") + "\n"


def _format_cell(value: object) -> str:
    if not isinstance(value, str):
        return json.dumps(value)
    # Other parties trained the model and chose the labels, and a spreadsheet would run a formula.
    return f"'{value}" if re.match(r"(?![+-][\d.]*\Z)\s*[=+@-]", value) else value


def has_value(value: object) -> bool:
    """Return whether a cell is filled in, that is, not None, blank or NaN."""
    if isinstance(value, str):
        return bool(value.strip())
    return value is not None and not (isinstance(value, float | Decimal) and math.isnan(value))


def normalize_label(text: object) -> str:
    """Normalize case and accents, and strip spaces and periods, so that "Yes" equals "yes."."""
    return str(normalize_accents(text)).casefold().strip(" .")


def match_label(text: object, labels: Sequence[str]) -> object:
    """Return the only label that matches `text` after normalization, or else `text` unchanged."""
    if text in labels:
        return text
    alike = [label for label in labels if normalize_label(label) == normalize_label(text)]
    return alike[0] if len(alike) == 1 else text


def merge_spellings(labels: Counter[str]) -> Counter[str]:
    """Merge rare spellings into the common one. Frequent ones stay: "Aa" and "aa" can be genotypes."""
    merged = Counter[str]()
    common: dict[str, str] = {}
    for label, count in labels.most_common():
        spelling = common.setdefault(normalize_label(label), label)
        merged[spelling if count < _RARE_SPELLING * labels[spelling] else label] += count
    return merged
