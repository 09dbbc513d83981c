"""JSON-RPC's values, typed. Whatever an endpoint sent, each function gives its kind or raises ChainError."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from collegium.chain.errors import ChainError
from contracts.sanitize import sanitize_excerpt

_QUANTITY = re.compile(r"0x[0-9a-fA-F]{1,64}")
_DATA = re.compile(r"0x[0-9a-fA-F]*")
"""Not in pairs: for each repetition of a group Python keeps a way back, of many times its size."""


def parse_quantity(value: object, what: str) -> int:
    """A number."""
    if not isinstance(value, str) or _QUANTITY.fullmatch(value) is None:
        raise _unusable(what, value)
    return int(value, 16)


def parse_bytes(value: object, what: str, *, length: int | None = None) -> bytes:
    """Bytes, of a certain length if one is given."""
    if not isinstance(value, str) or len(value) % 2 or _DATA.fullmatch(value) is None:
        raise _unusable(what, value)
    data = bytes.fromhex(value[2:])
    if length is not None and len(data) != length:
        raise _unusable(what, value)
    return data


def parse_object(value: object, what: str) -> dict[str, Any]:
    """A JSON object."""
    if not isinstance(value, dict):
        raise _unusable(what, value)
    return value


def parse_array(value: object, what: str) -> list[Any]:
    """A JSON array."""
    if not isinstance(value, list):
        raise _unusable(what, value)
    return value


@contextmanager
def parsing_response() -> Iterator[None]:
    """In the block an answer is taken apart: what it lacks, or has in another form, is a ChainError."""
    try:
        yield
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise ChainError(
            f"the RPC endpoint gave no usable answer: {sanitize_excerpt(repr(error))}"
        ) from error


def _unusable(what: str, value: object) -> ChainError:
    kind = "nothing" if value is None else f"a {type(value).__name__}"
    text = sanitize_excerpt(str(value)) if isinstance(value, (str, int, float)) else kind
    return ChainError(f"the RPC endpoint gave no usable {what}: {text}")
