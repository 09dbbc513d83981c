"""The data dictionary that a draft proposes for a sample, within the rule of the module `disclosure`."""

import json
import math
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from statistics import median
from typing import Any

from pydantic import ValidationError

from contracts.sanitize import describe_validation_error
from contracts.task.dictionary import MAX_CATEGORIES, Column
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import merge_spellings, parse_number, simplify_number
from tier_local.learning.data.dictionary import LIMIT_SIGN, CellReader
from tier_local.learning.data.disclosure import MIN_PATIENTS, list_shared
from tier_local.learning.data.identifier_columns import are_codes, count_number_like
from tier_local.learning.data.records import InvalidRecordError

Texts = Sequence[Sequence[str]]
"""Each sampled patient's filled cells of one column: at most one in a table, and many in a series."""
_Entry = dict[str, Any]
"""A `Column` as JSON data."""

MISSING_WORDS = re.compile(
    r"unk(nown)?|missing|not \w+|n\.? ?[ad]\.?|k\.? ?a\.?|#n/a|nan|null|-+|unbekannt", re.IGNORECASE
)
_EXTREME_WORDS = re.compile(
    r"[<>≤≥↑↓].*|[-+]?inf(inity)?|h+|l+|hi|lo|.*\b(high|low|hoch|niedrig|above|below|over(flow)?|range)\b.*",
    re.IGNORECASE,
)
"""What an instrument reports beyond its range. Such a value is not missing."""
_HIGH_CODES = (9, 77, 88, 99, 99.9, 777, 888, 997, 998, 999, 999.9, 7777, 8888, 9998, 9999, 99999, 999999)
_LOW_CODES = (-1, -7, -8, *(-code for code in _HIGH_CODES))
_UNIT_NAME = re.compile(
    r"\[([^\]0-9][^\]]*)\]$"
    r"|(?:^|[_ (])((?:[mnpuµ]?(?:g|mol)|meq|i?u)[_/][dm]?l|mmhg|kpa|bpm|kg|cm|years|days|hours)\)?$",
    re.IGNORECASE,
)
_NEARLY_ALL = 0.9
_FEW_VALUES, _MAX_CHARACTERS = 10, 80
_RANGE_MARGIN = 10
"""A drafted range exceeds the sample's by this many widths, so that it admits unlike hospitals."""
_UNIT_GAP = 2
_BINARY_CODINGS = ({0, 1}, {1, 2})


class Doubts:
    """Collects a draft's doubts, and reports each once with all the columns that it concerns."""

    def __init__(self) -> None:
        self._columns = defaultdict[str, list[str]](list)

    def add(self, column: str, text: str) -> None:
        """Note a doubt with its remedy."""
        self._columns[text].append(column)

    def report(self, columns: Sequence[str], warn: Callable[[str], None]) -> None:
        """Warn of the doubts about the columns that the task keeps."""
        for text, names in self._columns.items():
            if kept := [name for name in names if name in columns]:
                warn(f"warning: {', '.join(map(repr, kept))}: {text}")


def propose_dictionary(
    cells: Mapping[str, Texts], given: Mapping[str, _Entry], doubts: Doubts, targets: Sequence[str]
) -> dict[str, _Entry]:
    """Return an entry for each column of numbers or of shared categories.

    Args:
        cells: The sample, by column.
        given: The keys that the user has chosen, which are kept.
        doubts: Receives every guess.
        targets: The columns to predict. They get no categories, and in a table no maximum.

    Raises:
        InvalidInputError: A given entry is malformed.
    """
    entries, numbers = {}, {}
    for name, texts in cells.items():
        own, counts = given.get(name, {}), Counter(text for each in texts for text in each)
        guesses = Doubts() if name in targets else doubts
        chosen = own.get("type") or ("string" if "categories" in own else _guess_type(name, counts, guesses))
        if name in targets and chosen == "string" and "type" not in own:
            continue
        entry = {"type": chosen} | own
        if chosen != "string":
            if not any(map(_is_numeric, counts)) and not all(map(MISSING_WORDS.fullmatch, counts)):
                raise InvalidInputError(
                    f"{name!r} holds no numbers, so it takes no numeric type, scale or cuts"
                )
            entries[name] = _propose_notation(name, texts, entry, doubts)
            numbers[name] = _read_numbers(name, texts, entries[name])
        elif "categories" in own:
            entries[name] = entry
        elif categories := _propose_categories(name, texts, parse_column(name, entry).missing_values):
            # No sample shows that a list is complete.
            entries[name] = {"type": chosen, "categories": categories, "allowOther": True} | own
        elif any(own.values()) or count_number_like(counts) >= _NEARLY_ALL * counts.total() > 0:
            raise InvalidInputError(
                f"most values of {name!r} are too rare to copy; group them or list its categories, or for a "
                'quantity set type = "number"'
            )
    patients = {name: Counter(x for each in own for x in set(each)) for name, own in numbers.items()}
    common = {
        code for each in patients.values() for code in find_missing_codes(each, MIN_PATIENTS) if code < 0
    }
    for name, own_numbers in numbers.items():
        entry, codes = entries[name], []
        if "missingValues" not in given.get(name, {}):
            codes = _propose_codes(name, patients[name], common, doubts)
            if missing := [*entry.get("missingValues", ()), *(f"{code:g}" for code in codes)]:
                entry["missingValues"] = missing
                doubts.add(name, f"{json.dumps(missing)} is taken for missing; if wrong, set missingValues")
        kept = [rest for each in own_numbers if (rest := [x for x in each if x not in codes])]
        if "type" not in given.get(name, {}) and name not in targets:
            _doubt_small_codes(name, {x for each in kept for x in each}, doubts)
        ranges = _propose_ranges(name, kept, doubts)
        is_guessed = name not in targets and not given.get(name, {}).keys() & {"type", "constraints"}
        if ranges and is_guessed and {x for each in kept for x in each} in _BINARY_CODINGS:
            entry["type"] = "integer" if max(map(len, kept)) == 1 else "number"
        if ranges and name in targets and max(map(len, kept)) == 1:
            # A guess must not exclude the patients with the longest stay or follow-up.
            del ranges["constraints"]["maximum"]
        entries[name] = entry | ranges | entry
    return {name: {key: x for key, x in each.items() if x not in ([], {})} for name, each in entries.items()}


def parse_column(name: str, entry: _Entry) -> Column:
    """Validate an entry. Raises `InvalidInputError`."""
    try:
        return Column.model_validate_json(json.dumps(entry, default=str))
    except ValidationError as error:
        raise InvalidInputError(
            f"the dictionary, {name!r}: {describe_validation_error(error, 'entry')}"
        ) from None


def find_missing_codes(counts: Counter[float], min_count: int) -> list[float]:
    """Return the well-known codes, such as -1 and 999, that stand apart from a column's other numbers."""
    codes: list[float] = []
    for code in (each for each in (*_LOW_CODES, *_HIGH_CODES) if counts[each] >= min_count):
        skipped = {*_LOW_CODES, *(each for each in _HIGH_CODES if each >= 0.75 * code > 0)}
        if len(rest := Counter({x: count for x, count in counts.items() if x not in skipped})) < 2:
            continue
        ordered = sorted(rest.elements())
        typos = min(2, len(ordered) // 100)
        low, high = ordered[typos], ordered[-1 - typos]
        if code > 0:
            is_apart = code >= 1.5 * high
        else:
            # -1, 0 and 1 can be a scale.
            is_apart = (high > 1 and _is_unsigned(rest)) or code < low - 2 * (high - low)
        is_spike = len(rest) > 2 * _FEW_VALUES and counts[code] > max(MIN_PATIENTS, 5 * max(rest.values()))
        if is_apart or (is_spike and (code < 0 or code > min(high, 100))):
            codes.append(code)
    return codes


def is_zero_apart(counts: Counter[float]) -> bool:
    """Return whether 0 occurs far below a column's other numbers, as a missing code or as "none" would."""
    positive = [x for x in counts if x > 0]
    is_varied = len(positive) > 2 * _FEW_VALUES
    return counts[0] > 0 and is_varied and _is_unsigned(counts) and 4 * min(positive) > median(positive)


def _is_unsigned(counts: Counter[float]) -> bool:
    others = Counter({x: count for x, count in counts.items() if x not in _LOW_CODES})
    return -2 not in others and 100 * sum(count for x, count in others.items() if x < 0) <= others.total()


def _guess_type(name: str, counts: Counter[str], doubts: Doubts) -> str:
    known = Counter({text: count for text, count in counts.items() if not MISSING_WORDS.fullmatch(text)})
    numeric = Counter({text: count for text, count in known.items() if _is_numeric(text)})
    if len(numeric) > _FEW_VALUES:
        # A laboratory's comments, such as "haemolysed", can be frequent.
        frequent = sum(count for count in (known - numeric).values() if count >= MIN_PATIENTS)
        is_numeric = numeric.total() >= max(known.total() / 2, _NEARLY_ALL * known.total() - frequent)
    else:
        # "<40" and ">=40" are categories.
        is_numeric = (
            sum(n for text, n in numeric.items() if not LIMIT_SIGN.search(text))
            >= _NEARLY_ALL * known.total()
        )
    if not is_numeric:
        return "string"
    is_shared = 2 * sum(count for count in numeric.values() if count >= MIN_PATIENTS) > numeric.total()
    if are_codes(name, known) or (is_shared and _are_long_codes(numeric)):
        doubts.add(name, 'the numbers are taken for codes of categories; for a quantity, set type = "number"')
        return "string"
    return "number"


def _is_numeric(text: str) -> bool:
    with suppress(InvalidRecordError):
        return not math.isnan(parse_number("", text))
    return bool(count_number_like({LIMIT_SIGN.sub("", text): 1}))


def _are_long_codes(counts: Counter[str]) -> bool:
    """Return whether few whole numbers recur that are neither years, round doses nor missing codes."""
    if len(counts) > 5 * _FEW_VALUES or not all(re.fullmatch("-?[0-9]{1,18}", text) for text in counts):
        return False
    odd = [
        x for x in map(int, counts) if x >= 1000 and x % 25 and not 1900 < x < 2100 and x not in _HIGH_CODES
    ]
    return len(odd) >= max(2, len(counts) / 2)


def _doubt_small_codes(name: str, values: set[float], doubts: Doubts) -> None:
    if 2 < len(values) <= _FEW_VALUES and not any(x % 1 for x in values):
        doubts.add(
            name, 'few whole numbers are taken for a quantity; for unordered codes, set type = "string"'
        )


def _propose_categories(name: str, texts: Texts, missing: Sequence[str]) -> list[str]:
    counts = merge_spellings(Counter(text for each in texts for text in each if text not in missing))
    shared = {text for text in list_shared(texts) if len(text) <= _MAX_CHARACTERS}
    categories = sorted(text for text, _ in counts.most_common(MAX_CATEGORIES) if text in shared)
    others = Counter({text: count for text, count in counts.items() if text not in categories})
    is_mixed = count_number_like(others) > (1 - _NEARLY_ALL) * counts.total() and not all(
        map(_is_numeric, counts)
    )
    return (
        []
        if (is_mixed and not are_codes(name, counts)) or 2 * others.total() > counts.total()
        else categories
    )


def _propose_notation(name: str, texts: Texts, own: _Entry, doubts: Doubts) -> _Entry:
    """Add a numeric column's unit, its separators and its words for a missing value."""
    entry, distinct = dict(own), {text for each in texts for text in each}
    numeric = set(filter(_is_numeric, distinct))
    if unit := _UNIT_NAME.search(name):
        entry.setdefault("unit", unit[1] or unit[2].replace("_", "/"))
    if any(map(LIMIT_SIGN.search, numeric)):
        doubts.add(
            name, "a value with a sign such as < or > is read as the limit; a mapping can give another value"
        )
    if not own.keys() & {"decimalChar", "groupChar"} and any("," in text for text in numeric):
        separators = _guess_separators([simplify_number(LIMIT_SIGN.sub("", text)) for text in numeric])
        meaning = "a decimal comma" if "decimalChar" in separators else "a separator of thousands"
        doubts.add(name, f"the comma is read as {meaning}; if wrong, set decimalChar and groupChar")
        entry |= separators
    shared = list_shared([text for text in each if text not in numeric] for each in texts)
    if extreme := set(filter(_EXTREME_WORDS.fullmatch, shared)):
        doubts.add(name, "words for extreme values reject their records; give their numbers in a mapping")
    if words := [each for each in shared if len(each) <= _MAX_CHARACTERS and each not in extreme][
        :_FEW_VALUES
    ]:
        entry.setdefault("missingValues", words)
    return entry


def _guess_separators(texts: Sequence[str]) -> _Entry:
    with_comma = [text for text in texts if "," in text]
    is_grouped = all(re.fullmatch(r"-?[1-9][0-9]{0,2}(,[0-9]{3})+(\.[0-9]+)?", text) for text in with_comma)
    # Alone, 1,020 may be a specific gravity.
    if is_grouped and any(re.search(r"\.|,.*,|^[1-8][0-9]{2}$", text) for text in texts):
        return {"groupChar": ","}
    return {"decimalChar": ","} | ({"groupChar": "."} if any("." in text for text in with_comma) else {})


def _read_numbers(name: str, texts: Texts, entry: _Entry) -> list[list[float]]:
    convert = CellReader(name, parse_column(name, entry)).convert
    values = {text: convert(text) for text in {text for each in texts for text in each}}
    return [[values[text] for text in each if isinstance(values[text], int | float)] for each in texts]


def _propose_codes(
    name: str, patients: Counter[float], common: Iterable[float], doubts: Doubts
) -> list[float]:
    """Return a column's missing codes. The `common` ones of the other columns apply unless it has a sign."""
    is_unsigned = _is_unsigned(patients)
    codes = sorted({*find_missing_codes(patients, MIN_PATIENTS), *(common if is_unsigned else ())})
    doubted = {*find_missing_codes(patients, 1), *([-1] if is_unsigned and patients[-1] else ())}
    if is_zero_apart(Counter({x: count for x, count in patients.items() if x not in codes})):
        doubted.add(0)
    for code in sorted(doubted.difference(codes)):
        doubts.add(name, f"{code:g} may be a code for a missing value; if so, add it to missingValues")
    return codes


def _propose_ranges(name: str, numbers: Sequence[Sequence[float]], doubts: Doubts) -> _Entry:
    """Return `constraints` and `typical`, from values that `MIN_PATIENTS` patients reach on either side."""
    if len(numbers) < 3 * MIN_PATIENTS:
        return {}
    low, high = sorted(map(min, numbers))[MIN_PATIENTS - 1], sorted(map(max, numbers))[-MIN_PATIENTS]
    distinct, ordered = (
        {x for each in numbers for x in each},
        sorted(each[len(each) // 2] for each in numbers),
    )
    if low >= high:
        return {}
    if distinct in _BINARY_CODINGS:
        # A site that has the other of these two codings must notice.
        return {"constraints": {"minimum": low, "maximum": high}}
    middle, margin = ordered[len(ordered) // 2], _RANGE_MARGIN * (high - low)
    # Laboratory values have long tails.
    maximum = max(high + margin, high * min(high / middle, 100) ** 2 if low >= 0 and middle > 0 else high)
    # A continuous quantity that reaches zero, such as a difference, may be negative elsewhere.
    is_unsigned = low > 0 or (low == 0 and all(x >= 0 and not x % 1 for x in distinct))
    minimum = 0 if is_unsigned else _round_down(low - margin, low - margin)
    entry: _Entry = {"constraints": {"minimum": minimum, "maximum": -_round_down(-maximum, maximum)}}
    if len(distinct) <= _FEW_VALUES:
        return entry
    if is_zero_apart(Counter(ordered)):
        # A typical range from 0 would admit every larger unit.
        ordered = [x for x in ordered if x]
    if gap := _find_gap(ordered):
        doubts.add(
            name, "the values form two distant groups; if these are two units, convert one and draft again"
        )
        ordered = max(ordered[:gap], ordered[gap:], key=len)
    tail = max(MIN_PATIENTS, len(ordered) // 10)
    if (width := (last := ordered[-tail]) - (first := ordered[tail - 1])) > 0:
        entry["typical"] = [_round_down(first, min(width, abs(first))), -_round_down(-last, width)]
    return entry


def _find_gap(ordered: Sequence[float]) -> int | None:
    """Return the index at which ascending positive numbers jump from one varied group to another."""
    for index in range(MIN_PATIENTS, len(ordered) - MIN_PATIENTS + 1):
        is_gap = ordered[0] > 0 and ordered[index] > _UNIT_GAP * ordered[index - 1]
        if is_gap and min(len(set(ordered[:index])), len(set(ordered[index:]))) >= _FEW_VALUES / 2:
            return index
    return None


def _round_down(value: float, size: float) -> float:
    """Round down to the place of the first digit of `size`."""
    step = 10.0 ** math.floor(math.log10(abs(size) or 1))
    rounded = float(f"{math.floor(round(value / step, 6)) * step:.12g}")
    return int(rounded) if rounded.is_integer() and abs(rounded) < 1e9 else rounded
