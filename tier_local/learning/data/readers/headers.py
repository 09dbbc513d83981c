"""The header of a CSV file or a sheet, among titles and repetitions, and what the rows below it look like."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import median_low
from typing import Any, Self

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import MISSING_CATEGORIES, NULL_CELLS
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.rows import PATIENT_COLUMNS, Row, simplify_name

SAMPLE_ROWS = 200
_MAX_TITLE_ROWS = 30
_MAX_NAME_CHARACTERS = 64
_MIN_ROWS = 5
"""Fewer do not show what a column's values look like."""
_KEY = re.compile(r"(?=.{1,80}$)['{]?[\w./:+-]*[0-9][\w./:+-]*\}?")
_PATIENT_NAMES = frozenset(map(simplify_name, (*PATIENT_COLUMNS, "patient", "subject")))


@dataclass(frozen=True)
class TableShape:
    """The structure of a table, as its first rows show it.

    Attributes:
        names: The header's cells.
        number: The header's line or row number.
        titles: The filled cells of each row above it.
        keys: By index, the columns of identifiers, numbers or dates, each with its shortest value.
        ends_in_prose: Whether the last column holds texts of several words.
        fit: The share of the first rows that have one cell for each name.
    """

    names: tuple[str, ...]
    number: int
    titles: frozenset[tuple[str, ...]]
    keys: Mapping[int, str]
    ends_in_prose: bool
    fit: float

    @classmethod
    def detect(cls, sample: Sequence[tuple[int, Sequence[Any]]]) -> Self:
        """Find the header among the first filled rows, each given with its number."""
        rows = [_to_texts(cells) for _, cells in sample] or [[]]
        at = _find_header(rows)
        body = [row for row in rows[at + 1 :] if _has_width(row, len(rows[at]))]
        return cls(
            names=tuple(rows[at]),
            number=sample[at][0] if sample else 0,
            titles=frozenset(tuple(filter(None, row)) for row in rows[:at]),
            keys=_find_keys(body, len(rows[at])),
            ends_in_prose=any(re.search(r"\w \D", row[len(rows[at]) - 1]) for row in body),
            fit=len(body) / (len(rows) - at - 1) if rows[at + 1 :] else 1,
        )

    def fits(self, cells: Sequence[Any]) -> bool:
        """Return whether there is one cell for each name. Empty ones may follow."""
        return _has_width(cells, len(self.names))

    def begins_row(self, cells: Sequence[str]) -> bool:
        """Return whether these cells have the rows' identifiers or numbers, as a note's line would not."""
        pairs = [(cells[at].strip(), key) for at, key in self.keys.items() if at < len(cells)]
        filled = [(text, key) for text, key in pairs if not _is_missing(text)]
        return all(is_key(text) for text, _ in filled) and any(
            len(text) >= min(len(key), max(4, len(key) - 2)) and (text.isdecimal() or not key.isdecimal())
            for text, key in filled
        )

    def is_heading(self, cells: Sequence[Any]) -> bool:
        """Return whether a row repeats a title."""
        return bool(self.titles) and tuple(filter(None, _to_texts(cells))) in self.titles

    def name_cells(
        self, path: Path, rows: Iterable[tuple[int, Sequence[Any] | InvalidRecordError]]
    ) -> Iterator[Row]:
        """Yield the rows below the header. A repeated header is skipped, and may have another order.

        Raises:
            InvalidInputError: Two columns have the same name, or a later header has other columns.
        """
        names = list(self.names)
        if len(set(filter(None, names))) < sum(map(bool, names)):
            raise InvalidInputError(f"{path}: two columns have the same name; rename one")
        known, follows_header = {name.casefold(): name for name in names if name}, True
        for number, cells in rows:
            if number <= self.number:
                continue
            if isinstance(cells, InvalidRecordError):
                yield Row(number, cells)
            elif _count_names(cells, known) > len(known) / 2:
                texts = _to_texts(cells)
                names = [text if text in self.names else known.get(text.casefold(), text) for text in texts]
                if sorted(filter(None, names)) != sorted(filter(None, self.names)):
                    raise InvalidInputError(
                        f"{path}: a header with other columns follows in row {number}; save each table as a "
                        "file of its own"
                    )
                follows_header = True
                continue
            elif follows_header and self._describes_columns(cells):
                yield Row(number, InvalidRecordError("the record", "seems to be a second header row"))
            elif not self.is_heading(cells):
                yield Row(number, dict(zip(names, [*cells, *[""] * (len(names) - len(cells))], strict=False)))
            follows_header = False

    def _describes_columns(self, cells: Sequence[Any]) -> bool:
        """Return whether a row has only words, such as units, where the others have keys."""
        texts = {
            at: text for at, text in enumerate(_to_texts(cells)) if at in self.keys and not _is_missing(text)
        }
        # A single word may be a value, unless it stands for the patient.
        is_telling = len(texts) > 1 or any(
            at == 0 or simplify_name(self.names[at]) in _PATIENT_NAMES for at in texts
        )
        return is_telling and not any(re.match(r"\S*[0-9]", text) for text in texts.values())


def is_key(text: str) -> bool:
    """Return whether a cell is one word with a digit, as identifiers, numbers and dates are."""
    return _KEY.fullmatch(text) is not None


def _to_texts(cells: Sequence[Any]) -> list[str]:
    return ["" if cell is None else str(cell).strip() for cell in cells]


def _count_names(cells: Sequence[Any], names: Mapping[str, str]) -> int:
    short = (cell for cell in cells if isinstance(cell, str) and len(cell) < 4 * _MAX_NAME_CHARACTERS)
    return len(names.keys() & {cell.strip().casefold() for cell in short})


def _is_missing(text: str) -> bool:
    return text in MISSING_CATEGORIES or text in NULL_CELLS


def _has_width(cells: Sequence[Any], width: int) -> bool:
    return len(cells) >= width and not any(cells[width:])


def _find_keys(rows: Sequence[Sequence[str]], width: int) -> dict[int, str]:
    keys = {}
    for at in range(width):
        texts = [row[at] for row in rows if at < len(row) and not _is_missing(row[at])]
        if len(found := list(filter(is_key, texts))) > len(texts) / 2:
            keys[at] = min(found, key=len)
    return keys


def _find_header(rows: Sequence[Sequence[str]]) -> int:
    """Return the index of the row that names the patient, or else of the first that names all columns."""
    filled = [sum(map(bool, row)) for row in rows]
    usual = median_low(filled)
    # pandas leaves its index without a name.
    full = [at for at, row in enumerate(rows[:_MAX_TITLE_ROWS]) if filled[at] + (row[:1] == [""]) >= usual]
    for at in full:
        for index, name in enumerate(rows[at]):
            is_patient = len(name) <= _MAX_NAME_CHARACTERS and simplify_name(name) in _PATIENT_NAMES
            if is_patient and index in _find_keys(rows[at + 1 :], index + 1):
                return at
    if not full or full[0] == 0 or len(body := rows[full[0] + 1 :]) < _MIN_ROWS:
        return 0
    names = rows[at := full[0]]
    are_names = all(
        len(name) <= _MAX_NAME_CHARACTERS
        and not name[:1].isdecimal()
        and not (name and sum(row[index : index + 1] == [name] for row in body) > len(body) / 4)
        for index, name in enumerate(names)
    )
    heads_keys = any(not is_key(names[index]) for index in _find_keys(body, len(names)))
    is_regular = sum(_has_width(row, len(names)) for row in body) >= 0.8 * len(body)
    return at if are_names and is_regular and (heads_keys or max(filled[:at]) == 1) else 0
