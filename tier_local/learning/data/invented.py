"""The data dictionary for a few invented rows, which show a column's type and size, but not its limits."""

from collections.abc import Mapping, Sequence
from itertools import chain
from typing import Any

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.dictionary import CellReader
from tier_local.learning.data.dictionary_draft import (
    MISSING_WORDS,
    Doubts,
    Texts,
    parse_column,
    propose_dictionary,
)
from tier_local.learning.data.identifier_columns import are_codes, count_number_like

_Entry = dict[str, Any]


def propose_invented_dictionary(
    cells: Mapping[str, Texts], given: Mapping[str, _Entry], doubts: Doubts, targets: Sequence[str]
) -> dict[str, _Entry]:
    """Like `propose_dictionary`, but a number has no maximum, and is never taken for a missing code.

    The rows' range becomes the `typical` one, by which a hospital notices another unit.

    Raises:
        InvalidInputError: A given entry is malformed, or the rows show no scale for a column.
    """
    assumed = {name: _assume_quantity(name, texts, given.get(name, {})) for name, texts in cells.items()}
    entries = propose_dictionary(cells, {**given, **assumed}, doubts, targets)
    for name, entry in entries.items():
        if entry["type"] != "string":
            notation = {key: value for key, value in entry.items() if key not in ("constraints", "typical")}
            own = given.get(name, {})
            complete = notation | _propose_ranges(name, cells[name], notation, own) | own
            entries[name] = {key: value for key, value in complete.items() if value not in ([], {})}
    return entries


def _assume_quantity(name: str, texts: Texts, own: _Entry) -> _Entry:
    """Complete the user's entry. Among so few values, 99 or 3210 is a code only by accident."""
    distinct = set(chain(*texts))
    words = sorted(filter(MISSING_WORDS.fullmatch, distinct))
    is_numeric = count_number_like(dict.fromkeys(distinct, 1)) == len(distinct) - len(words) > 0
    if "categories" in own or own.get("type") == "string" or not is_numeric:
        return own
    guess = {} if are_codes(name, dict.fromkeys(distinct, 1)) else {"type": "number"}
    return guess | {"missingValues": words} | own


def _propose_ranges(name: str, texts: Texts, notation: _Entry, own: _Entry) -> _Entry:
    convert = CellReader(name, parse_column(name, notation)).convert
    values = {value for text in chain(*texts) if isinstance(value := convert(text), int | float)}
    if not values or (len(values) == 1 and not values <= {0, 1}):
        raise InvalidInputError(
            f"{name!r} needs a low and a high value among the invented rows, which set its scale"
        )
    if "constraints" in own:
        return {}
    ranges: _Entry = {"constraints": {"minimum": 0} if min(values) >= 0 else {}}
    return ranges if values <= {0, 1, 2} else ranges | {"typical": [min(values), max(values)]}
