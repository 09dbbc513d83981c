"""Text that somebody else chose, made fit to be shown: in a terminal, a log or an answer."""

import re

from pydantic import ValidationError

MAX_EXCERPT_CHARACTERS = 300
MAX_LOGGED_CHARACTERS = 6_000
"""Of one entry in a log, whatever it is about."""

_CONTROLS = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def sanitize_line(text: str) -> str:
    """``text`` without characters that a terminal obeys, line ends among them: each becomes a dot."""
    return "".join(character if character.isprintable() else "·" for character in text)


def sanitize_text(text: str) -> str:
    """Lines of any language without the control characters that a terminal obeys: each becomes a dot."""
    return _CONTROLS.sub("·", text)


def sanitize_excerpt(text: str) -> str:
    """The beginning of ``text``, ``sanitize_line``."""
    return sanitize_line(text[:MAX_EXCERPT_CHARACTERS])


def truncate_middle(text: str, max_length: int = MAX_LOGGED_CHARACTERS) -> str:
    """``text`` as one entry of a log may hold it: without its middle where it is long."""
    if len(text) <= max_length:
        return text
    half = max_length // 2
    return f"{text[:half]} … {len(text) - 2 * half} more characters … {text[-half:]}"


def describe_validation_error(error: ValidationError, root_name: str = "the whole") -> str:
    """The first field that breaks its type, and why; ``root_name`` stands where it is no single field.

    Both may quote what was sent, a name of a megabyte for example.
    """
    first = error.errors(include_input=False, include_context=False)[0]
    where = ".".join(str(part) for part in first["loc"])
    return sanitize_excerpt(f"{where or root_name}: {first['msg']}")
