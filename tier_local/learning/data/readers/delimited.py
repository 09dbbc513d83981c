"""CSV files, with any usual separator, and with or without quoting.

No row may hold another row's text or only a part of its own, so lines whose ends are unclear are rejected.
"""

import csv
import io
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import accumulate, islice
from typing import Literal, NamedTuple

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import NULL_CELLS
from tier_local.learning.data.readers.headers import SAMPLE_ROWS, TableShape, is_key
from tier_local.learning.data.readers.text import MAX_CHARACTERS, TextFile
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.rows import Row

_SEPARATORS = {"\t": "tabs", ";": "semicolons", ",": "commas", "|": "bars"}
_PUNCTUATION = ",;"
"""The separators that also occur in prose."""
_PROSE_PUNCTUATION = re.compile(r'(?<=[0-9]),(?=[0-9])|[,;](?=""|\s*$)')
_MIN_ROW_SHARE = 0.75
"""Of the lines in quotation marks, if only their number of fields shows that they are rows."""
_MAX_LINES = 100
"""Lines that a row with unbalanced quotes may span before the whole file is rejected."""
_MAX_STRAY_PAIRS = 2
"""Of quotation marks that happen to open one field and to close a later one. More are an exporter's."""
_DECORATION = re.compile(
    r"(sep=.|```\w*|(?=.*---)[-=+|:;, \t]++|\(\d+ rows?( affected)?\)|\d+ rows? selected\.)\s*"
)
"""Lines that Excel, Markdown and SQL clients put around a table."""
_UNBALANCED = 'unbalanced quotation marks; write one inside a field as ""'
_JOINED = "quotation marks join lines that look like rows; remove the stray ones, or export Parquet or JSON"
_BROKEN = "too few fields, or cut by a line break without quotation marks; export with quoting"
_TOO_WIDE = "more fields than the header; a separator within a field needs quotation marks"


class _Span(NamedTuple):
    """The lines of one row, from line `number`, and its cells unless their quotes are unbalanced."""

    number: int
    lines: list[str]
    cells: list[str] | None


@dataclass(frozen=True)
class Dialect:
    """A CSV dialect.

    Unless it `is_quoted`, a quotation mark is an ordinary character. If it `is_tight`, the rows have no space
    after their commas or semicolons, as prose does. If it `is_escaped`, no quotation mark is a stray one.
    """

    separator: str
    is_quoted: bool
    table: TableShape
    is_tight: bool
    is_escaped: bool = False

    @classmethod
    def detect(cls, file: TextFile, head: str) -> "Dialect":
        """Return the dialect in which the fewest lines are faulty, given the start of the file's text."""
        lines = list(io.StringIO(head, newline=""))

        def try_dialect(separator: str, is_quoted: bool) -> Dialect:
            spans = [each for each in islice(_split(lines, separator, is_quoted), SAMPLE_ROWS) if each.cells]
            table = TableShape.detect([(number, cells or []) for number, _, cells in spans])
            starts = [each.lines[0] for each in spans if each.number > table.number]
            tight = sum(len(_split_tightly(line, separator)) > 1 for line in starts)
            spaced = sum(separator in line for line in starts) - tight
            return cls(separator, is_quoted, table, separator in _PUNCTUATION and tight >= spaced)

        def rank(dialect: Dialect) -> tuple[bool, int]:
            return len(dialect.table.names) > 1 and dialect.table.fit > 0.5, len(dialect.table.names)

        declared = re.match(r"sep=(.)\r?\n", head)
        quoted = max(
            (try_dialect(each, True) for each in (declared[1] if declared else _SEPARATORS)), key=rank
        )
        if not (faults := sum(quoted._count_faults(file))):
            return quoted
        if quoted._shows_escaping(file):
            return replace(quoted, is_escaped=True)
        literal = try_dialect(quoted.separator, False)
        if literal.table.names != quoted.table.names:
            return quoted
        # A stray quotation mark can hide all of the first rows.
        if literal.table.keys and not quoted.table.keys:
            faults = sum(replace(literal, is_quoted=True)._count_faults(file))
        kinds = Counter(map(quoted._find_fault, quoted._read_spans(file)))
        if kinds[_JOINED] > _MAX_STRAY_PAIRS and not kinds[_UNBALANCED]:
            return quoted
        return quoted if any(each >= faults for each in accumulate(literal._count_faults(file))) else literal

    def __str__(self) -> str:
        parts = [_SEPARATORS.get(self.separator, repr(self.separator))]
        parts += [] if self.is_quoted else ["literal quotation marks"]
        return ", ".join(parts + ([f"header in line {self.table.number}"] if self.table.titles else []))

    def read_rows(self, file: TextFile) -> Iterator[Row]:
        """Yield the rows below the header. Raises `InvalidInputError` if they cannot be separated."""
        return self.table.name_cells(file.path, self._read_cells(file))

    def _read_cells(self, file: TextFile) -> Iterator[tuple[int, Sequence[str] | InvalidRecordError]]:
        # A row waits for the next line, which may show that it was cut.
        waiting: _Span | None = None
        for span in self._read_spans(file):
            if span.cells is None and len(span.lines) > _MAX_LINES:
                raise InvalidInputError(
                    f"{file.path}: unclosed quotation mark in line {span.number} or later; the rows after "
                    "it cannot be separated"
                )
            fault = self._find_fault(span)
            if waiting and waiting.cells:
                is_cut = fault in (_BROKEN, _TOO_WIDE) and self._continues(waiting, span)
                yield waiting.number, InvalidRecordError("the record", _BROKEN) if is_cut else waiting.cells
            waiting = None if fault else span
            if fault:
                # Each of these lines may have been a record.
                count = len(span.lines) if fault in (_UNBALANCED, _JOINED) else 1
                error = InvalidRecordError("the record", fault)
                yield from ((span.number + at, error) for at in range(count))
        if waiting and waiting.cells:
            yield waiting.number, waiting.cells

    def _read_spans(self, file: TextFile) -> Iterator[_Span]:
        with closing(file.read_lines()) as lines:
            for span in _split(lines, self.separator, self.is_quoted):
                if span.number > self.table.number and not self.table.is_heading(span.cells or ()):
                    yield span

    def _count_faults(self, file: TextFile) -> Iterator[int]:
        """Yield, for each row, the number of its lines that an exporter with this dialect would not write."""
        for span in self._read_spans(file):
            if self._find_fault(span):
                yield len(span.lines)
            elif '"' in span.lines[0]:
                cells = [cell.strip() for cell in span.lines[0].split(self.separator)]
                if self.is_quoted:
                    yield not any(cell.startswith('"') for cell in cells)
                else:
                    yield any(len(cell) > 1 and cell[0] == cell[-1] == '"' for cell in cells)

    def _shows_escaping(self, file: TextFile) -> bool:
        """Return whether all quotation marks follow RFC 4180, and clear rows show that it is no chance."""
        examples = 0
        for span in self._read_spans(file):
            if span.cells is None:
                return False
            text, escaped = (
                "".join(span.lines),
                [each.replace('"', '""') for each in span.cells if '"' in each],
            )
            if not all(f'"{each}"' in text for each in escaped):
                return False
            examples += bool(escaped or len(span.lines) > 1) and not self._find_fault(span)
        return examples > _MAX_STRAY_PAIRS

    def _find_fault(self, span: _Span) -> str | None:
        if span.cells is None:
            return _UNBALANCED
        if len(span.lines) > 1 and not self.is_escaped and self._joins_rows(span.lines):
            return _JOINED
        if not self.table.fits(span.cells):
            return _BROKEN if len(span.cells) < len(self.table.names) else _TOO_WIDE
        # A note's later line can have as many commas as a row.
        is_prose = 0 in self.table.keys and '"' not in span.lines[0] and self._is_prose(span.lines[0])
        return _BROKEN if is_prose and not (is_key(span.cells[0]) or span.cells[0] in NULL_CELLS) else None

    def _is_prose(self, line: str) -> bool:
        """Return whether a line's first separator is a comma or semicolon between words."""
        first, _, rest = line.partition(self.separator)
        return self.separator in _PUNCTUATION and rest.startswith(" ") and not first.strip().isdecimal()

    def _joins_rows(self, lines: Sequence[str]) -> bool:
        """Return whether a row's lines look like rows themselves. One of them always may."""
        texts = [line.rstrip("\r\n") for line in lines if line.strip()]
        if not self.table.keys:
            # Without a column of numbers, the comma in 1,000 is prose too. So is one that ends a line.
            texts = [_PROSE_PUNCTUATION.sub("", text) for text in texts]
        split = _split_tightly if self.is_tight else str.split
        rows = [cells for text in texts if self.table.fits(cells := split(text, self.separator))]
        if not self.table.keys:
            return len(self.table.names) > 1 and len(rows) >= max(2, _MIN_ROW_SHARE * len(texts))
        # In "1, then 2", the number is no identifier.
        rows = [cells for cells in rows if not re.match(r"\s*\d\d?[,;] ", self.separator.join(cells[:2]))]
        is_punctuation = self.separator in _PUNCTUATION
        return sum(map(self.table.begins_row, rows)) >= max(2, is_punctuation * len(texts) / 2)

    def _continues(self, row: _Span, following: _Span) -> bool:
        """Return whether a faulty line can be the rest of a row's last cell."""
        cells = following.cells or []
        is_closed = self.is_quoted and row.lines[-1].rstrip().endswith('"')
        is_own_row = self.table.begins_row(cells) if self.table.keys else len(cells) > len(self.table.names)
        return self.table.ends_in_prose and not is_closed and not (is_own_row and len(cells) > 1)


def _split_tightly(line: str, separator: str) -> list[str]:
    """Split a line at the separators that no space follows."""
    return re.split(f"{re.escape(separator)}(?! )", line)


def _split(lines: Iterable[str], separator: str, is_quoted: bool) -> Iterator[_Span]:
    """Yield the filled rows of a text. Raises `InvalidInputError` if one is too long."""
    taken, number = list[str](), 1

    def take_lines() -> Iterator[str]:
        size = 0
        for line in lines:
            if (size := len(line) + size * bool(taken)) > MAX_CHARACTERS:
                raise InvalidInputError(
                    f"the row in line {number} has more than {MAX_CHARACTERS:,} characters, or an unclosed "
                    "quotation mark; remove it"
                )
            # Some databases pad fields with NUL.
            taken.append(line.replace("\0", ""))
            yield taken[-1]

    csv.field_size_limit(MAX_CHARACTERS)
    quoting: Literal[0, 3] = csv.QUOTE_MINIMAL if is_quoted else csv.QUOTE_NONE
    reader = csv.reader(
        take_lines(), delimiter=separator, quoting=quoting, strict=True, skipinitialspace=True
    )
    while True:
        try:
            cells = next(reader)
        except StopIteration:
            return
        except csv.Error:
            cells = None
        if cells is None or (any(cells) and not _DECORATION.fullmatch(taken[0])):
            yield _Span(number, taken, cells)
        taken, number = [], number + len(taken)
