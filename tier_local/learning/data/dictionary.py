"""Conversion of a site's cells to the values of a task's data dictionary."""

import math
import re
from collections.abc import Callable
from enum import Enum, auto
from typing import Any

from contracts.task.dictionary import Column
from tier_local.learning.data.cells import (
    are_whole_numbers,
    normalize_label,
    parse_category,
    parse_cell,
    parse_code,
    parse_number,
    simplify_number,
)
from tier_local.learning.data.mapping import ColumnMapping
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.units import normalize_unit, split_unit

LIMIT_SIGN = re.compile(r"^(?:[<>]=?|[≤≥])\s*(?=[-.,0-9])|(?<=[0-9][0-9])\+$")
"""Matches the sign in `> 89`, `<0.01` and `90+`."""


class Finding(Enum):
    """An irregularity of a cell."""

    LIMIT = auto()
    DECIMAL_COMMA = auto()
    NOT_A_NUMBER = auto()
    OUT_OF_RANGE = auto()
    UNLISTED = auto()
    # Of images.
    OTHER_MODALITY = auto()
    OTHER_UNIT = auto()
    OTHER_WINDOW = auto()
    NO_WINDOW = auto()
    EIGHT_BITS = auto()
    BLANK = auto()


class InvalidValueError(InvalidRecordError):
    """The dictionary rules a value out, so no model can judge its record."""


class CellReader:
    """Converts the cells of one column.

    Args:
        name: The task's name for the column.
        column: Its entry in the dictionary.
        own: The site's mapping for it.
    """

    def __init__(self, name: str, column: Column, own: ColumnMapping | None = None) -> None:
        self.name, self.column = name, column
        self.own = own = own or ColumnMapping()
        parse = parse_category if are_whole_numbers(map(str, own.values)) else parse_code
        self._values = {parse(name, key): value for key, value in own.values.items()}
        codes = [each for each in column.missing_values if not self._is_measurement(each)]
        missing = column.model_copy(update={"missing_values": (*codes, *own.missing_values)})
        self._missing_texts = {code.casefold() for code in missing.missing_values}
        self._missing_numbers = set(missing.missing_numbers)
        self._notation = own if own.model_fields_set & {"decimal_char", "group_char"} else column
        spellings: dict[str, list[str]] = {}
        for category in column.categories:
            spellings.setdefault(normalize_label(category), []).append(category)
        self._spellings = {key: alike[0] for key, alike in spellings.items() if len(alike) == 1}

    def convert(self, cell: Any, observe: Callable[[Any, Finding | None], None] = lambda *_: None) -> Any:
        """Like `read`, but return None for an invalid value. A model must not get that as an input."""
        try:
            return self.read(cell, observe)
        except InvalidValueError:
            return None

    def read(self, cell: Any, observe: Callable[[Any, Finding | None], None] = lambda *_: None) -> Any:
        """Return a cell or a series as a site stores it. What is no number stays, for the kind to reject.

        An invalid reading leaves a gap in its series.

        Args:
            cell: A JSON value.
            observe: Gets each value that is not missing, also an invalid one.

        Raises:
            InvalidValueError: The value is outside the range, or no valid category.
            InvalidRecordError: The cell is nested where one value is needed.
        """
        is_number = self.column.type != "string"
        if is_number and isinstance(cell, str) and cell.lstrip().startswith("["):
            cell = parse_cell(cell)
        if isinstance(cell, list) and not self.column.categories:
            return [self.convert(each, observe) for each in cell]
        value, finding = self._read_number(cell) if is_number else self._read_category(cell)
        if value is not None:
            observe(value, finding)
        if finding is Finding.OUT_OF_RANGE:
            raise InvalidValueError(self.name, f"not among the task's {describe_range(self.column)}")
        if finding is Finding.UNLISTED and not self.column.allow_other:
            raise InvalidValueError(self.name, "not among the task's categories")
        return value

    @property
    def _has_own_unit(self) -> bool:
        return (self.own.factor, self.own.offset) != (1, 0)

    def _to_task_unit(self, number: float) -> float:
        return float(f"{self.own.factor * number + self.own.offset:.10g}")

    def _is_measurement(self, code: str) -> bool:
        """Return whether a task's missing code is an ordinary value in the site's unit, like 99 µmol/L."""
        try:
            number = self._to_task_unit(float(code))
        except ValueError:
            return False
        low, high = self.column.typical or (0, math.inf)
        return self._has_own_unit and number in self.column.constraints and low <= number <= high

    def _read_category(self, cell: Any) -> tuple[str | None, Finding | None]:
        mapped = self._values.get(parse_category(self.name, cell, self._values), cell)
        text = parse_category(self.name, mapped, self.column.categories)
        if not text or parse_category(self.name, text, self._missing_texts).casefold() in self._missing_texts:
            return None, None
        if not self.column.categories:
            return parse_code(self.name, mapped), None
        if text in self.column.categories:
            return text, None
        category = self._spellings.get(normalize_label(text))
        return (category, None) if category else (text, Finding.UNLISTED)

    def _read_number(self, cell: Any) -> tuple[Any, Finding | None]:
        key = parse_category(self.name, cell, self._values) if self._values else None
        is_mapped, signs = key in self._values, 0
        plain = cell if key is None else self._values.get(key, cell)
        if isinstance(plain, str):
            if plain.strip().casefold() in self._missing_texts:
                return None, None
            plain, signs = LIMIT_SIGN.subn("", plain.strip(), count=1)
            plain = self._remove_separators(simplify_number(self._remove_unit(plain)))
        try:
            number = parse_number(self.name, plain)
        except InvalidRecordError:
            has_comma = re.fullmatch(r"-?[0-9.]*,[0-9.]+", str(plain))
            return cell, Finding.DECIMAL_COMMA if has_comma else Finding.NOT_A_NUMBER
        if math.isnan(number) or number in self._missing_numbers:
            return None, None
        if not is_mapped and self._has_own_unit:
            number = self._to_task_unit(number)
        if number not in self.column.constraints or (self.column.type == "integer" and number % 1):
            return number, Finding.OUT_OF_RANGE
        return int(number) if number.is_integer() else number, Finding.LIMIT if signs else None

    def _remove_unit(self, text: str) -> str:
        """Remove a unit behind a number, if it is the one in which the site's values are expected."""
        expected = self.own.unit or (None if self._has_own_unit else self.column.unit)
        typed = split_unit(text) if expected else None
        return typed[0] if typed and normalize_unit(typed[1]) == normalize_unit(expected or "") else text

    def _remove_separators(self, text: str) -> str:
        decimal, group = self._notation.decimal_char, self._notation.group_char
        # Only in groups of three, so that another site's 4,2 does not become 42.
        if group and re.fullmatch(rf"-?[1-9][0-9]{{0,2}}([{group}][0-9]{{3}})+([{decimal}][0-9]+)?", text):
            text = text.replace(group, "")
        return text.replace(decimal, ".")


def describe_range(column: Column) -> str:
    """Return a column's valid numbers in words, such as `integers from 0 up to 5`."""
    return f"{column.type}s {column.constraints}".strip()
