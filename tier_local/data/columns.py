"""Which columns of a file are what: as ``--column`` says, else by their usual names.

Known are the usual forms: ``messages``; prompt and completion; Alpaca's instruction, input and output;
ShareGPT's conversations; text and label; question and answer, with or without options to choose from. A name
counts whatever its capitals. ``outer.inner`` is a field inside another one.

People put files of several forms into one. So a question, an answer and a conversation can have several
columns each, but only such as are never filled in in the same row: "label" beside "answer" is no answer.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from decimal import Decimal
from itertools import chain, takewhile
from pathlib import Path
from string import ascii_lowercase
from typing import Any

from tier_local.data.row_files import RowFile
from tier_local.errors import InvalidInputError
from tier_local.training.records import InvalidRecordError

Columns = Mapping[str, tuple[str, ...]]
"""The columns by what they are, a name of ``COLUMN_ALIASES``."""

COLUMN_ALIASES: Mapping[str, Sequence[str]] = {
    "messages": ("messages", "conversations", "conversation"),
    "prompt": ("prompt", "instruction", "question", "query", "text", "input"),
    "answer": ("completion", "output", "response", "answer", "answers.text", "label"),
    "context": ("contexts", "context.contexts", "context"),
    "options": ("options", "choices"),
    "input": ("input", "question"),
    "history": ("history",),
    "system": ("system", "system_prompt"),
    "stratum": ("stratum",),
}
"""What a column can be, and the names by which it is known, the most telling first."""
_DATASET_FORMATS: Mapping[tuple[str, ...], str] = {
    ("messages",): "messages",
    ("conversations",): "ShareGPT",
    ("prompt", "completion"): "prompt and completion",
    ("instruction", "output"): "Alpaca",
    ("text", "label"): "text and label",
    ("question", "answer"): "question and answer",
}
_MAIN_ROLES = ("messages", "prompt", "answer")
_MAIN_NAMES = frozenset(name for role in _MAIN_ROLES for name in COLUMN_ALIASES[role])
_SAMPLE_ROWS = 1000


def parse_column_options(options: Sequence[str]) -> dict[str, tuple[str, ...]]:
    """The columns that WHAT=NAME or WHAT=NAME,NAME,… say.

    Raises:
        InvalidInputError: one says nothing of the kind.
    """
    named = {}
    for option in options:
        key, _, names = option.partition("=")
        # People also say "label=" for the answer, as the column would be called.
        role = (
            key
            if key in COLUMN_ALIASES
            else next((role for role in COLUMN_ALIASES if key in COLUMN_ALIASES[role]), None)
        )
        if role is None or not names:
            raise InvalidInputError(
                f"--column {option}: WHAT=NAME is needed, WHAT one of {', '.join(COLUMN_ALIASES)}"
            )
        named[role] = tuple(names.split(",")) if role == "options" else (names,)
    return named


def detect_columns(file: RowFile, named: Columns) -> tuple[Columns, tuple[str, ...]]:
    """The file's columns, and those of which nothing is learnt.

    Raises:
        InvalidInputError: a named column is not there, or question and answer are not found.
    """
    sample: list[Mapping[str, Any] | InvalidRecordError] = []
    together: set[frozenset[str]] = set()
    # All rows: files are often put one behind the other.
    for row in file.rows():
        if len(sample) < _SAMPLE_ROWS:
            sample.append(row.fields)
        if isinstance(row.fields, Mapping):
            together.add(frozenset(_main_names(row.fields)))
    rows = [fields for fields in sample if isinstance(fields, Mapping)]
    if not rows:
        hint = (
            "each line must be an object, or the file an array of them"
            if "JSON" in file.format
            else next(map(str, sample), "it has no more than the names of columns")
        )
        raise InvalidInputError(f"{file.path} has no record that can be read as {file.format}; {hint}")
    finder = _ColumnFinder([name for fields in rows for name in _names(fields)], together)
    finder.use_named(file.path, named)
    finder.find()
    columns = finder.columns
    is_known = "messages" in columns or {"prompt", "answer"} <= columns.keys()
    # As pandas writes a table, or with the records under a name of their own.
    is_table = not is_known or all(isinstance(value, Mapping) for value in rows[0].values())
    if file.format == "JSON lines" and len(sample) == 1 and is_table:
        raise InvalidInputError(
            f"{file.path} is one JSON object; an array of records is needed, or one in each line"
        )
    if not is_known:
        where = " in its first line" if file.format == "CSV" else ""
        raise InvalidInputError(
            f"{file.path} has no columns for question and answer that are known by their names{where}; say "
            "which they are: --column prompt=NAME --column answer=NAME (inside another field: OUTER.NAME)"
        )
    taken = [name for names in columns.values() for name in names]
    used = {"", *taken, *(name.partition(".")[0] for name in taken)}
    return columns, tuple(dict.fromkeys(name for fields in rows for name in fields if name not in used))


def describe_format(columns: Columns) -> str:
    """What people call files with such columns."""
    main = [columns[role] for role in _MAIN_ROLES if role in columns]
    if any(len(names) > 1 for names in main) or len(main) == len(_MAIN_ROLES):
        return "several forms"
    return _DATASET_FORMATS.get(tuple(names[0].strip().casefold() for names in main), "named columns")


def has_value(value: object) -> bool:
    """Whether a field is filled in; tables with gaps have NaN for a number."""
    if isinstance(value, str):
        return bool(value.strip())
    return value is not None and not (isinstance(value, float | Decimal) and math.isnan(value))


class _ColumnFinder:
    """Finds columns by their names.

    ``names`` are those that the file has, and ``together`` has the main ones that are filled in in one row.
    """

    def __init__(self, names: Iterable[str], together: Collection[frozenset[str]]) -> None:
        self._together = together
        self._present: dict[str, list[str]] = {}
        for name in dict.fromkeys([*names, *sorted(frozenset().union(*together))]):
            self._present.setdefault(name.strip().casefold(), []).append(name)
        self.columns: dict[str, tuple[str, ...]] = {}

    def use_named(self, path: Path, named: Columns) -> None:
        """Take those that somebody named. Raises InvalidInputError where one is not there."""
        for role, names in named.items():
            for name in names:
                if not self._matching(name):
                    raise InvalidInputError(f"{path} has no column {name!r}")
            self.columns[role] = tuple(self._matching(name)[0] for name in names)

    def find(self) -> None:
        """Find the others."""
        if self.columns.keys() & {"prompt", "answer"}:
            self._find_prompt_columns()
        elif "messages" not in self.columns:
            self._detect("messages")
            if "messages" not in self.columns or self._has_prompt_rows_without(self.columns["messages"]):
                self._find_prompt_columns()
        self._detect("system", "stratum")

    def _find_prompt_columns(self) -> None:
        self._detect("prompt", "answer", "context", "options")
        if "instruction" in self._taken():
            self._detect("input", "history")
        # "a" can be the question, if --column says so.
        letters = tuple(takewhile((self._present.keys() - self._taken()).__contains__, ascii_lowercase))
        if "options" not in self.columns and len(letters) > 1:
            self.columns["options"] = tuple(self._matching(letter)[0] for letter in letters)

    def _has_prompt_rows_without(self, columns: Collection[str]) -> bool:
        """Whether there are rows that have none of the columns, and a question and an answer."""
        return any(
            all(
                not row.isdisjoint(chain(*map(self._matching, COLUMN_ALIASES[part])))
                for part in ("prompt", "answer")
            )
            for row in self._together
            if row.isdisjoint(columns)
        )

    def _detect(self, *wanted: str) -> None:
        for role in wanted:
            taken = {name for names in self.columns.values() for name in names}
            found: list[str] = []
            for name in chain(*map(self._matching, COLUMN_ALIASES[role])):
                if name not in taken and (
                    not found or (role in _MAIN_ROLES and self._is_exclusive(name, found))
                ):
                    found.append(name)
            if found and role not in self.columns:
                self.columns[role] = tuple(found)

    def _is_exclusive(self, name: str, others: Collection[str]) -> bool:
        """Whether it is filled in somewhere, and never beside one of the others."""
        rows = [row for row in self._together if name in row]
        return bool(rows) and all(row.isdisjoint(others) for row in rows)

    def _matching(self, name: str) -> list[str]:
        """The columns of this name whatever their capitals, that with the same ones first."""
        return sorted(self._present.get(name.strip().casefold(), ()), key=lambda column: column != name)

    def _taken(self) -> set[str]:
        return {name.strip().casefold() for names in self.columns.values() for name in names}


def _main_names(fields: Mapping[str, Any]) -> Iterator[str]:
    for name, value in fields.items():
        if name.strip().casefold() in _MAIN_NAMES and has_value(value):
            yield name


def _names(fields: Mapping[str, Any]) -> Iterator[str]:
    """The names of the fields, and of those inside them as ``outer.inner``."""
    pending = [("", fields)]
    while pending:
        outer, within = pending.pop()
        for name, value in within.items():
            yield outer + name
            if isinstance(value, Mapping):
                pending.append((f"{outer}{name}.", value))
