"""What users read, in their language: the texts of ``texts/`` (Project Fluent), and numbers and times.

A text may hold markup. What is put into it is escaped, unless it is markup already.
"""

import re
from collections.abc import Iterable
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from typing import Literal

from fluent.runtime import FluentBundle, FluentResource, resolver
from markupsafe import Markup, escape

from contracts.protocol.settlement import UNITS_PER_POINT

Language = Literal["en", "de"]
LANGUAGES: tuple[Language, ...] = ("en", "de")
TEXTS_FOLDER = Path(__file__).with_name("texts")
UNITS_PER_TOKEN = 10**18
"""Base units in one token: the pages take it to have 18 decimals."""
# It refuses a value of more than 2,500 characters, against texts that strangers write. These are ours.
resolver.MAX_PART_LENGTH = 1 << 20
_MAX_LISTED = 4
_LAST_UNIX_S = 253_402_300_799
_SEPARATORS = {"en": {}, "de": str.maketrans(",.", ".,")}
_LANGUAGE_RANGE = re.compile(r"\s*([a-z]{2})(?:-\w+)*\s*(?:;\s*q=([01](?:\.\d{0,3})?))?\s*")


def negotiate_language(accept_language: str) -> Language:
    """The one of ours that a browser likes best (RFC 9110, 12.5.4); English if it names none."""
    ranges = filter(None, map(_LANGUAGE_RANGE.fullmatch, accept_language[:500].lower().split(",")))
    candidates = [(float(match[2] or 1), each) for match in ranges for each in LANGUAGES if each == match[1]]
    weight, best = max(candidates, key=lambda pair: pair[0], default=(0.0, LANGUAGES[0]))
    return best if weight else LANGUAGES[0]


class Translator:
    """One language. ``words("id", name=…)`` is a text; it raises LookupError where id or value is missing."""

    def __init__(self, language: Language) -> None:
        self.language = language
        self._bundle = FluentBundle([language], use_isolating=False)
        source = (TEXTS_FOLDER / f"{language}.ftl").read_text("utf-8")
        self._bundle.add_resource(FluentResource(source))
        self.ids: list[str] = re.findall(r"^([\w-]+) =", source, re.MULTILINE)

    def __call__(self, text: str, /, **values: object) -> Markup:
        given = {
            name: value if type(value) is int else str(escape("—" if value is None else value))
            for name, value in values.items()
        }
        pattern = self._bundle.get_message(text).value
        assert pattern is not None
        said, errors = self._bundle.format_pattern(pattern, given)
        if errors:
            raise LookupError(f"cannot format message {text}: {errors[0]}")
        return Markup(said)

    def has(self, text: str) -> bool:
        """Whether there is such a text."""
        return self._bundle.has_message(text)

    def number(self, number: float, digits: int = 0) -> str:
        """``176,204``, with a real minus."""
        return f"{number:,.{digits}f}".replace("-", "−").translate(_SEPARATORS[self.language])

    def signed(self, number: float, digits: int = 1) -> str:
        """With a plus or a minus, unless it rounds to zero: ``+44.0``."""
        sign = "" if round(number, digits) == 0 else "+" if number > 0 else "−"
        return sign + self.number(abs(number), digits)

    def nats(self, micronats: int) -> str:
        """Micronats as nats: ``−2.200``."""
        return self.signed(micronats / 1_000_000, 3)

    def points(self, units: int) -> str:
        """The chain's units as points: ``268.9``."""
        return self.number(round(units / UNITS_PER_POINT, 1) or 0.0, 1)

    def money(self, amount: int) -> str:
        """Base units as tokens, rounded down to two decimals: ``1,250.00``."""
        units, hundredths = divmod(amount * 100 // UNITS_PER_TOKEN, 100)
        return f"{units:,}.{hundredths:02d}".translate(_SEPARATORS[self.language])

    def percent(self, share: float) -> str:
        """A share of one: ``65.3 %``."""
        return f"{self.number(share * 100, 1)}\u00a0%"

    def size(self, size_bytes: int) -> str:
        """``6.5 MB``."""
        power = min(4, (len(str(size_bytes)) - 1) // 3)
        unit = ("B", "kB", "MB", "GB", "TB")[power]
        return f"{self.number(size_bytes / 1000**power, min(power, 1))}\u00a0{unit}"

    def duration(self, seconds: int) -> Markup:
        """Its two largest units: ``1 h 30 min``."""
        parts: list[tuple[str, int]] = []
        rest = min(max(0, seconds), _LAST_UNIX_S)
        for unit, size_s in (("days", 86_400), ("hours", 3_600), ("minutes", 60), ("seconds", 1)):
            count, rest = divmod(rest, size_s)
            if count or parts or size_s == 1:
                parts.append((unit, count))
        return Markup(" ").join(
            self(f"unit-{unit}", n=n) for i, (unit, n) in enumerate(parts[:2]) if n or not i
        )

    def timestamp(self, unix_s: int, form: Literal["day", "minute", "second"] = "minute") -> Markup:
        """A time in UTC, which the browser turns into its reader's."""
        moment = datetime.fromtimestamp(min(max(0, unix_s), _LAST_UNIX_S), UTC)
        shown = moment.strftime(
            "%Y-%m-%d" + {"day": "", "minute": " %H:%M UTC", "second": " %H:%M:%S UTC"}[form]
        )
        return Markup(f'<time datetime="{moment.isoformat()}" data-form="{form}">{shown}</time>')

    def join(self, items: Iterable[object]) -> Markup:
        """``A, B and C``; of many, the first and a count."""
        shown = [escape(item) for item in items]
        if len(shown) > _MAX_LISTED + 1:
            shown[_MAX_LISTED:] = [self("list-more", n=len(shown) - _MAX_LISTED)]
        if len(shown) < 2:
            return shown[0] if shown else self("list-none")
        return self("list-and", first=Markup(", ").join(shown[:-1]), last=shown[-1])


@cache
def get_translator(language: Language) -> Translator:
    """Read at first use."""
    return Translator(language)
