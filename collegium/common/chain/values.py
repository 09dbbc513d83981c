"""Strict parsers for untrusted JSON-RPC values.

Each raises ``ChainError`` for a value of another form, and uses ``what`` to name the value in the message.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from collegium.common.chain.errors import ChainError
from contracts.sanitize import sanitize_excerpt

_QUANTITY = re.compile(r"0x[0-9a-fA-F]{1,64}")
_DATA = re.compile(r"0x[0-9a-fA-F]*")
"""Does not match digit pairs: a repeated group makes the regex engine use many times the input's memory."""


def parse_quantity(value: object, what: str) -> int:
    """Parse a JSON-RPC hex integer of at most 256 bits, or raise a ``ChainError`` that calls it ``what``."""
    if not isinstance(value, str) or _QUANTITY.fullmatch(value) is None:
        raise _unusable(what, value)
    return int(value, 16)


def parse_bytes(value: object, what: str, *, length: int | None = None) -> bytes:
    """Parse a 0x-prefixed hex string.

    Args:
        value: The JSON value.
        what: Its name in the error message.
        length: The required number of bytes, if any.
    """
    if not isinstance(value, str) or len(value) % 2 or _DATA.fullmatch(value) is None:
        raise _unusable(what, value)
    data = bytes.fromhex(value[2:])
    if length is not None and len(data) != length:
        raise _unusable(what, value)
    return data


def parse_object(value: object, what: str) -> dict[str, Any]:
    """Return ``value`` if it is a JSON object, or raise a ``ChainError`` that calls it ``what``."""
    if not isinstance(value, dict):
        raise _unusable(what, value)
    return value


def parse_array(value: object, what: str) -> list[Any]:
    """Return ``value`` if it is a JSON array, or raise a ``ChainError`` that calls it ``what``."""
    if not isinstance(value, list):
        raise _unusable(what, value)
    return value


@contextmanager
def parsing_response() -> Iterator[None]:
    """Convert errors from missing or malformed fields of a response into ``ChainError``."""
    try:
        yield
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise ChainError(
            f"the RPC endpoint gave no usable response: {sanitize_excerpt(repr(error))}"
        ) from error


def _unusable(what: str, value: object) -> ChainError:
    kind = "nothing" if value is None else f"a {type(value).__name__}"
    text = sanitize_excerpt(str(value)) if isinstance(value, (str, int, float)) else kind
    return ChainError(f"the RPC endpoint gave no usable {what}: {text}")
