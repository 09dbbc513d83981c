"""Faults of free text that single rows do not show: notes in several parts, markup, and frequent `NA`."""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from hashlib import sha256
from itertools import product
from typing import Any, NamedTuple

from contracts.sanitize import sanitize_line
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import has_value
from tier_local.learning.data.layout import Header, Layout, get_nested
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.data.rows import simplify_name

_TEXT = "(note|text|doc|document|report|narrative|letter|befund|brief)"
_NUMBER = "(no|nr|nbr|num|number|nummer|id|index|seq)"
_PIECE = "(line|part|segment|chunk|fragment|zeile|teil)"
_PART_NAME = re.compile(rf"{_TEXT}*({_PIECE}|seq|sequence|page|row(?={_NUMBER})){_NUMBER}?")
_PIECE_NAME = re.compile(rf"{_TEXT}*{_PIECE}{_NUMBER}?")
"""These number a text's parts even without its id. A `seq` or a `row_id` may count whole notes."""
_NOTE_KEY = re.compile(rf"{_TEXT}\w*(id|key|no|nr|num|number|nummer)")
_ORDER_KEY = re.compile(r"(order|result|accession)\w*(id|key|no|nr|num|number)")
_MARKUP = {
    "RTF": re.compile(r"\{\\rtf\d"),
    "HTML or XML": re.compile(
        r"</(html|body|p|div|span|td|li|b|i|u|font|strong|paragraph|section)>|<br ?/?>|&nbsp;", re.IGNORECASE
    ),
}
_FREQUENT = 0.05
_MAX_CATEGORY_WORDS = 4


class _Prose(NamedTuple):
    """A row's patient, the hashes of its texts, and whether one is longer than a category or a time."""

    patient: str
    hashes: list[bytes]
    is_long: bool


def refuse_divided_notes(file: RowFile, layout: Layout) -> None:
    """Raise `InvalidInputError` if a note's text continues in further rows, which have a line number."""
    names, texts = Header(file).names, _list_texts(layout)
    parts = [name for name in _match_names(_PART_NAME, names) if name not in texts]
    # A key may be that of the part.
    keys = [
        name for each in (_NOTE_KEY, _ORDER_KEY) for name in _match_names(each, names) if name not in parts
    ]
    pairs = [(key, part) for key in keys for part in parts if simplify_name(part) != "rowid"]
    if not keys:
        pairs = list(product(layout.columns.get("patient", ()), _match_names(_PIECE_NAME, parts)))
    first: dict[tuple[str, ...], tuple[str, _Prose]] = {}
    for number, fields, prose in _read_prose(file, layout) if pairs else ():
        for key, part in pairs:
            if own := get_nested(fields, key):
                line = str(fields.get(part))
                other_line, other = first.setdefault((key, part, str(own), prose.patient), (line, prose))
                # A `part` or a `line` may also name a limb or a catheter.
                is_note = keys or (line[:1].isdecimal() and (prose.is_long or other.is_long))
                if is_note and line != other_line and prose.hashes != other.hashes:
                    raise InvalidInputError(
                        f"{file.path} spreads a note over several rows (first: {file.unit} {number}), which "
                        f"would be learnt as fragments. Join the rows of each note in the order of {part!r}; "
                        f"if each row stands alone, remove {part!r}"
                    )


def _review_fragments(file: RowFile, layout: Layout) -> Iterator[str]:
    """Yield a warning if rows without a line number seem to continue a note."""
    texts, signs = _list_texts(layout), Counter[str]()
    keys = [name for name in _match_names(_NOTE_KEY, Header(file).names) if name not in texts]
    first: dict[tuple[str, ...], _Prose] = {}
    for _, fields, prose in _read_prose(file, layout):
        for key in filter(fields.get, keys):
            other = first.setdefault((key, str(fields[key]), prose.patient), prose)
            # Several questions about one note share its text.
            if (prose.is_long or other.is_long) and set(prose.hashes).isdisjoint(other.hashes):
                signs[f"have another text for an earlier row's {key}"] += 1
        if "patient" in layout.columns and sum(map(has_value, fields.values())) == 1:
            signs["have a text and nothing else"] += 1
    for sign, count in signs.items():
        yield f"{count} rows {sign}; if notes are spread over rows, join them, or fragments are learnt"


def _read_prose(file: RowFile, layout: Layout) -> Iterator[tuple[int, Mapping[str, Any], _Prose]]:
    """Yield the number, the cells and the prose of each row that has a text of several words."""
    texts = _list_texts(layout)
    for row in file.rows():
        if isinstance(fields := row.fields, Mapping):
            cells = [cell for name in texts if isinstance(cell := get_nested(fields, name), str)]
            if hashes := [sha256(ascii(cell).encode()).digest() for cell in cells if " " in cell]:
                patient = str([get_nested(fields, name) for name in layout.columns.get("patient", ())])
                is_long = any(cell.count(" ") >= _MAX_CATEGORY_WORDS for cell in cells)
                yield row.number, fields, _Prose(patient, hashes, is_long)


def _list_texts(layout: Layout) -> list[str]:
    # A note's rows may each have another of its labels.
    return [name for name in _list_read_columns(layout) if name not in layout.columns.get("labels", ())]


def _match_names(pattern: re.Pattern[str], names: Iterable[str]) -> list[str]:
    return [name for name in names if pattern.fullmatch(simplify_name(name))]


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
    return list(map(sanitize_line, [*warnings, *_review_fragments(file, layout)]))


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
