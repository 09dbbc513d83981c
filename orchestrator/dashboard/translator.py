"""Localization: Project Fluent messages from `texts/`, and formatting of numbers and times.

Messages may contain HTML. Their variables are escaped unless they are already `Markup`.
"""

import re
from collections.abc import Iterable
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from typing import Literal

from babel.lists import format_list
from fluent.runtime import FluentBundle, FluentResource, resolver
from markupsafe import Markup, escape

from contracts.protocol.settlement import UNITS_PER_POINT

Language = Literal["en", "de"]
LANGUAGES: tuple[Language, ...] = ("en", "de")
TEXTS_FOLDER = Path(__file__).with_name("texts")
UNITS_PER_TOKEN = 10**18
"""Base units per payment token. The dashboard assumes 18 decimals."""
# Fluent limits values to 2,500 characters as a defence against untrusted message files. Ours are trusted.
resolver.MAX_PART_LENGTH = 1 << 20
_MAX_LISTED = 4
_LAST_UNIX_S = 253_402_300_799
_SEPARATORS = {"en": {}, "de": str.maketrans(",.", ".,")}
# British English has no comma before "and".
_LIST_LOCALES = {"en": "en_GB", "de": "de"}
_LANGUAGE_RANGE = re.compile(r"\s*([a-z]{2})(?:-\w+)*\s*(?:;\s*q=([01](?:\.\d{0,3})?))?\s*")


def negotiate_language(accept_language: str) -> Language:
    """Return the supported language that an `Accept-Language` header prefers (RFC 9110, 12.5.4).

    Defaults to English.
    """
    ranges = filter(None, map(_LANGUAGE_RANGE.fullmatch, accept_language[:500].lower().split(",")))
    candidates = [(float(match[2] or 1), each) for match in ranges for each in LANGUAGES if each == match[1]]
    weight, best = max(candidates, key=lambda pair: pair[0], default=(0.0, LANGUAGES[0]))
    return best if weight else LANGUAGES[0]


class Translator:
    """Messages and formats for one language.

    Call it with a message id and variables, as in `t("task-n", n=3)`. An unknown id or a missing
    variable raises `LookupError`.
    """

    def __init__(self, language: Language) -> None:
        self.language = language
        self._bundle = FluentBundle([language], use_isolating=False)
        source = (TEXTS_FOLDER / f"{language}.ftl").read_text("utf-8")
        self._bundle.add_resource(FluentResource(source))
        self.ids: list[str] = re.findall(r"^([\w-]+) =", source, re.MULTILINE)

    def __call__(self, message_id: str, /, **values: object) -> Markup:
        """Return the message with this id as HTML, with `values` as its variables."""
        given = {
            name: value if type(value) is int else str(escape("—" if value is None else value))
            for name, value in values.items()
        }
        pattern = self._bundle.get_message(message_id).value
        assert pattern is not None
        formatted, errors = self._bundle.format_pattern(pattern, given)
        if errors:
            raise LookupError(f"cannot format message {message_id}: {errors[0]}")
        return Markup(formatted)

    def has(self, message_id: str) -> bool:
        """Return whether the translation catalog has a message with this id."""
        return self._bundle.has_message(message_id)

    def number(self, number: float, digits: int = 0) -> str:
        """Format a number with `digits` decimals, thousands separators and a Unicode minus: `176,204`."""
        return f"{number:,.{digits}f}".replace("-", "−").translate(_SEPARATORS[self.language])

    def signed(self, number: float, digits: int = 1) -> str:
        """Format a number with its sign, unless it rounds to zero: `+44.0`."""
        sign = "" if round(number, digits) == 0 else "+" if number > 0 else "−"
        return sign + self.number(abs(number), digits)

    def nats(self, micronats: int) -> str:
        """Format a score in micronats (millionths of a nat of loss) as signed nats: `−2.200`."""
        return self.signed(micronats / 1_000_000, 3)

    def points(self, units: int) -> str:
        """Convert integer on-chain reward units to points, and format them with one decimal: `268.9`."""
        return self.number(round(units / UNITS_PER_POINT, 1) or 0.0, 1)

    def money(self, amount: int) -> str:
        """Format an amount in the ERC-20 token's base units as tokens, rounded down: `1,250.00`."""
        units, hundredths = divmod(amount * 100 // UNITS_PER_TOKEN, 100)
        return f"{units:,}.{hundredths:02d}".translate(_SEPARATORS[self.language])

    def percent(self, share: float) -> str:
        """Format a fraction as a percentage: `65.3 %`."""
        return f"{self.number(share * 100, 1)}\u00a0%"

    def size(self, size_bytes: int) -> str:
        """Format a byte count in decimal units: `6.5 MB`."""
        power = min(4, (len(str(size_bytes)) - 1) // 3)
        unit = ("B", "kB", "MB", "GB", "TB")[power]
        return f"{self.number(size_bytes / 1000**power, min(power, 1))}\u00a0{unit}"

    def duration(self, seconds: int) -> Markup:
        """Format a duration with its two largest units: `1 h 30 min`."""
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
        """Return a `<time>` element in UTC, which the browser converts to local time.

        Args:
            unix_s: The time, clamped to the years 1970 to 9999.
            form: The smallest unit to show.
        """
        moment = datetime.fromtimestamp(min(max(0, unix_s), _LAST_UNIX_S), UTC)
        shown = moment.strftime(
            "%Y-%m-%d" + {"day": "", "minute": " %H:%M UTC", "second": " %H:%M:%S UTC"}[form]
        )
        return Markup(f'<time datetime="{moment.isoformat()}" data-form="{form}">{shown}</time>')

    def join(self, items: Iterable[object]) -> Markup:
        """Join items as `A, B and C`. Long lists are shortened to four items and a count."""
        shown = [escape(item) for item in items]
        if len(shown) > _MAX_LISTED + 1:
            shown[_MAX_LISTED:] = [self("list-more", n=len(shown) - _MAX_LISTED)]
        return Markup(format_list(shown, locale=_LIST_LOCALES[self.language])) if shown else self("list-none")


@cache
def get_translator(language: Language) -> Translator:
    """Return the cached translator for a language."""
    return Translator(language)
