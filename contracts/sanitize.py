"""Text that somebody else chose, made fit to be shown: in a terminal, a log or an answer."""

import re

from pydantic import ValidationError

MAX_SHOWN_CHARACTERS = 300
MAX_LOGGED_CHARACTERS = 6_000
"""Of one entry in a log, whatever it is about."""

_CONTROLS = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def printable(text: str) -> str:
    """``text`` without characters that a terminal obeys, line ends among them: each becomes a dot."""
    return "".join(character if character.isprintable() else "·" for character in text)


def readable(text: str) -> str:
    """Lines of any language without the control characters that a terminal obeys: each becomes a dot."""
    return _CONTROLS.sub("·", text)


def shown(text: str) -> str:
    """The beginning of ``text``, ``printable``."""
    return printable(text[:MAX_SHOWN_CHARACTERS])


def shortened(text: str, most: int = MAX_LOGGED_CHARACTERS) -> str:
    """``text`` as one entry of a log may hold it: without its middle where it is long."""
    if len(text) <= most:
        return text
    half = most // 2
    return f"{text[:half]} … {len(text) - 2 * half} more characters … {text[-half:]}"


def first_fault(error: ValidationError, whole: str = "the whole") -> str:
    """The first field that breaks its type, and why; ``whole`` stands where it is no single field.

    Both may quote what was sent, a name of a megabyte for example.
    """
    first = error.errors(include_input=False, include_context=False)[0]
    where = ".".join(str(part) for part in first["loc"])
    return shown(f"{where or whole}: {first['msg']}")
