"""Numbers, digests and times as people read them: the templates' filters."""

from collections import defaultdict
from collections.abc import Mapping
from datetime import UTC, datetime

from contracts.settlement import UNITS_PER_POINT

TOKEN = 1_000_000_000_000_000_000
"""Base units in one token: the pages take it to have 18 decimals."""
_STRENGTHS_MICRONATS = (10_000, 100_000, 500_000)


def _signed(number: float, digits: int = 1) -> str:
    """With a plus or a real minus, unless it rounds to zero: ``+44.0``."""
    size = f"{abs(number):,.{digits}f}"
    return size if round(number, digits) == 0 else ("+" if number > 0 else "−") + size


def nats(micronats: int) -> str:
    """Micronats as nats: ``−2.200``."""
    return _signed(micronats / 1_000_000, 3)


def points(units: int) -> str:
    """The chain's units as points: ``+268.9``."""
    return _signed(units / UNITS_PER_POINT)


def strength(micronats: int) -> int:
    """The strength of a score's colour, −3 to 3."""
    steps = sum(abs(micronats) >= limit for limit in _STRENGTHS_MICRONATS)
    return steps if micronats > 0 else -steps


def tokens(amount: int) -> str:
    """Base units as tokens, rounded down to two decimals: ``1,250.00``."""
    whole, hundredths = divmod(amount * 100 // TOKEN, 100)
    return f"{whole:,}.{hundredths:02d}"


def short(digest: str) -> str:
    """A digest or address by its ends: ``0x12ab…9f0e``."""
    return f"{digest[:6]}…{digest[-4:]}"


def duration(seconds: int) -> str:
    """``42 s``, ``1 min 31 s``, ``2 h 05 min``."""
    if seconds < 60:
        return f"{seconds} s"
    if seconds < 3600:
        return f"{seconds // 60} min {seconds % 60:02d} s"
    return f"{seconds // 3600} h {seconds % 3600 // 60:02d} min"


def percent(share: float) -> str:
    """A share of one as a percentage: ``65.3 %``."""
    return f"{share * 100:.1f} %"


def thousands(number: int | None) -> str:
    """``176,204``; a dash for None."""
    return "—" if number is None else f"{number:,}"


def utc(unix_s: int, form: str = "%Y-%m-%d %H:%M UTC") -> str:
    """A time in UTC."""
    return datetime.fromtimestamp(unix_s, UTC).strftime(form)


def filled(sentence: str, facts: Mapping[str, object], **words: object) -> str:
    """A sentence with its ``{names}`` filled in; a dash for what is missing, so no event breaks a page."""
    known = {name: value for name, value in {**facts, **words}.items() if value is not None}
    return sentence.format_map(defaultdict(lambda: "—", known))


FILTERS = (filled, nats, points, strength, tokens, short, duration, percent, thousands, utc)
