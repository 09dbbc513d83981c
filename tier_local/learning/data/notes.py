"""Faults of free text that single rows do not show: notes in several parts, markup, and frequent `NA`."""

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from hashlib import sha256
from typing import Any

from contracts.sanitize import sanitize_line
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.layout import Header, Layout, get_nested
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.data.rows import simplify_name

_TEXT = "(note|text|doc|document|report|narrative)"
_PART_NAME = re.compile(rf"{_TEXT}?(line|part|segment|chunk|seq|sequence)(no|nr|nbr|num|number|id|index)?")
_NOTE_KEY = re.compile(rf"({_TEXT}|order|result)\w*(id|key|no|nr|num|number)")
_MARKUP = {
    "RTF": re.compile(r"\{\\rtf\d"),
    "HTML or XML": re.compile(
        r"</(html|body|p|div|span|td|li|b|i|u|font|strong|paragraph|section)>|<br ?/?>|&nbsp;", re.IGNORECASE
    ),
}
_FREQUENT = 0.05


def refuse_divided_notes(file: RowFile, layout: Layout) -> None:
    """Raise `InvalidInputError` if a note's text continues in further rows, with its id and a line number."""
    # A note's rows may each have another of its labels.
    texts = [name for name in _list_read_columns(layout) if name not in layout.columns.get("labels", ())]
    header = Header(file)
    keys = [name for name in header.names if _NOTE_KEY.fullmatch(simplify_name(name))]
    parts = [name for name in header.names if _PART_NAME.fullmatch(simplify_name(name))]
    # A key may be that of the part.
    keys, parts = [name for name in keys if name not in parts], [name for name in parts if name not in texts]
    first: dict[tuple[str, ...], tuple[str, bytes]] = {}
    for row in file.rows() if keys and parts else ():
        if not isinstance(fields := row.fields, Mapping):
            continue
        prose = [cell for name in texts if isinstance(cell := get_nested(fields, name), str) and " " in cell]
        patient = [str(get_nested(fields, name)) for name in layout.columns.get("patient", ())]
        for key, part in ((key, part) for key in keys for part in parts if prose and fields.get(key)):
            own = str(fields.get(part)), sha256(ascii(prose).encode()).digest()
            other = first.setdefault((key, part, str(fields[key]), *patient), own)
            if own[0] != other[0] and own[1] != other[1]:
                raise InvalidInputError(
                    f"{file.path} spreads a note over several rows (first: {file.unit} {row.number}), which "
                    f"would be learnt as fragments. Join the rows of each {key!r} in the order of {part!r}; "
                    f"if each row stands alone, remove {part!r}"
                )


def review_notes(file: RowFile, layout: Layout, *, learns_words: bool) -> list[str]:
    """Return warnings about the columns that a task reads. With `learns_words`, `NA` may have been one."""
    columns, rows = _list_read_columns(layout), 0
    markup, missing = Counter[tuple[str, str]](), Counter[str]()
    for row in file.rows():
        rows += 1
        missing.update(name for name in row.na_columns if learns_words and name in columns)
        for name in columns if isinstance(row.fields, Mapping) else ():
            texts = _iter_texts(get_nested(row.require_fields(), name))
            markup.update(
                {(name, kind) for text in texts for kind, each in _MARKUP.items() if each.search(text)}
            )
    warnings = [
        f"{name}: {count} of {rows} values hold {kind} markup, which would be learnt; export plain text"
        for (name, kind), count in markup.items()
    ]
    warnings += (
        f"{name}: {count} of {rows} values are NA, which means missing; if it is a word, write it out"
        for name, count in missing.items()
        if count > _FREQUENT * rows
    )
    return list(map(sanitize_line, warnings))


def _list_read_columns(layout: Layout) -> list[str]:
    return [
        name for role, names in layout.columns.items() if role not in ("patient", "image") for name in names
    ]


def _iter_texts(cell: Any) -> Iterator[str]:
    if isinstance(cell, str):
        yield cell
    elif isinstance(cell, Mapping | list):
        for part in cell.values() if isinstance(cell, Mapping) else cell:
            yield from _iter_texts(part)
