"""Sanitizing of untrusted text for terminals, logs and responses."""

import re

from pydantic import ValidationError

MAX_EXCERPT_CHARACTERS = 300
MAX_LOGGED_CHARACTERS = 6_000
"""Length limit for one log entry."""

_MAX_LISTED_NAMES = 30
_CONTROLS = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def sanitize_line(text: str) -> str:
    """Replace every non-printable character, including line breaks, with a middle dot."""
    return "".join(character if character.isprintable() else "·" for character in text)


def sanitize_text(text: str) -> str:
    """Replace terminal control characters with a middle dot, keeping line feeds and tabs."""
    return _CONTROLS.sub("·", text)


def sanitize_excerpt(text: str) -> str:
    """Truncate text to ``MAX_EXCERPT_CHARACTERS``, and replace line breaks and unprintable characters."""
    return sanitize_line(text[:MAX_EXCERPT_CHARACTERS])


def truncate_middle(text: str, max_length: int = MAX_LOGGED_CHARACTERS) -> str:
    """Shorten ``text`` to about ``max_length`` characters by replacing its middle with a marker."""
    if len(text) <= max_length:
        return text
    half = max_length // 2
    return f"{text[:half]} … {len(text) - 2 * half} more characters … {text[-half:]}"


def describe_validation_error(error: ValidationError, root_name: str = "the input") -> str:
    """Format the first error of a pydantic validation as ``field.path: reason``.

    The result is truncated and sanitized, because both parts may quote untrusted input.

    Args:
        error: The failed validation.
        root_name: Used as the path if the error concerns the whole input rather than one field.
    """
    first = error.errors(include_input=False, include_context=False)[0]
    where = ".".join(str(part) for part in first["loc"])
    return sanitize_excerpt(f"{where or root_name}: {first['msg']}")


def quote(text: str, max_chars: int = MAX_EXCERPT_CHARACTERS) -> str:
    """Quote an untrusted text, so that it cannot pass for ours or push the rest off the screen."""
    hidden = len(text) - max_chars
    quoted = '"' + " ".join(sanitize_line(text[:max_chars]).replace('"', "'").split()) + '"'
    return quoted if hidden <= 0 else f"{quoted} and {hidden} more characters"


def quote_all(texts: tuple[str, ...]) -> str:
    """Quote and list short untrusted texts, such as labels."""
    return join_names([quote(text, max_chars=40) for text in texts])


def join_names(names: list[str]) -> str:
    """Join the first names with commas, and count the rest."""
    hidden = len(names) - _MAX_LISTED_NAMES
    return ", ".join(names[:_MAX_LISTED_NAMES]) + (f" and {hidden} more" if hidden > 0 else "")
