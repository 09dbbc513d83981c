"""The times of a file's readings, in any spelling that has only one meaning."""

import re
from contextlib import suppress
from datetime import UTC, datetime

from dateutil import parser

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import InvalidRecordError

Minutes = tuple[float | None, float | None]
"""Minutes since 1970 if the day comes before the month, and if it comes after; None if that is no date."""

_CLOCK = r"(?:[ ,T:]+(?P<clock>\d\d?:\d\d(?::\d\d(?:\.\d+)?)?(?: ?[ap]m)?(?: ?(?:z|utc|[+-]\d\d:?\d\d))?))?"
_YEAR_FIRST = re.compile(rf"(?P<year>\d{{4}})[-/.](?P<a>\d\d?)[-/.](?P<b>\d\d?){_CLOCK}", re.IGNORECASE)
_YEAR_LAST = re.compile(
    rf"(?P<a>\d\d?)(?P<mark>[-/.]) ?(?P<b>\d\d?)(?P=mark) ?(?P<year>\d{{4}}){_CLOCK}", re.IGNORECASE
)
_NAMED_MONTH = re.compile(
    r"(?:(?P<day>\d\d?)[-/. ]*(?P<month>[a-z]{3,9})|(?P<first>[a-z]{3,9})[. ]+(?P<second>\d\d?)\b)"
    rf"[-/., ]*(?P<year>\d{{4}}){_CLOCK}",
    re.IGNORECASE,
)
_NAMES = parser.parserinfo()


def parse_time(value: object) -> Minutes:
    """Return a time's meanings. Without a zone, it is UTC. Raises `InvalidRecordError` if it has none."""
    text = " ".join(str(value).split())
    with suppress(ValueError):
        return (minutes := _to_minutes(datetime.fromisoformat(text))), minutes
    meanings: Minutes = None, None
    if found := _YEAR_FIRST.fullmatch(text):
        meanings = (only := _build(found, found["a"], found["b"])), only
    elif found := _NAMED_MONTH.fullmatch(text):
        month = _NAMES.month(found["month"] or found["first"])
        meanings = (only := _build(found, str(month or 0), found["day"] or found["second"])), only
    elif found := _YEAR_LAST.fullmatch(text):
        day_first = _build(found, found["b"], found["a"])
        meanings = day_first, day_first if found["mark"] == "." else _build(found, found["a"], found["b"])
    if meanings == (None, None):
        raise InvalidRecordError("time", "not a time such as 2026-01-31 14:05")
    return meanings


def choose_order(times: list[Minutes]) -> list[float]:
    """Return the minutes in the only order of day and month that fits all. Raises `InvalidInputError`."""
    orders = {each for each in zip(*times, strict=True) if None not in each}
    if times and len(orders) != 1:
        raise InvalidInputError(
            "the times do not show whether the day or the month comes first; write them as 2026-01-31 14:05"
        )
    return [minutes for each in orders for minutes in each]


def _build(found: re.Match[str], month: str, day: str) -> float | None:
    try:
        midnight = datetime(int(found["year"]), int(month), int(day), tzinfo=UTC)
        return _to_minutes(
            parser.parse(found["clock"].upper(), default=midnight) if found["clock"] else midnight
        )
    except ValueError:
        return None


def _to_minutes(time: datetime) -> float:
    return time.replace(tzinfo=time.tzinfo or UTC).timestamp() / 60
