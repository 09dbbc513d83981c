"""Conversion between Solidity ABI encoding and Python values, for calls, views and events.

A struct maps to a dataclass or pydantic model with the same fields in the same order. Addresses are
checksummed strings, bytes are ``0x`` hex strings, and arrays are tuples.
"""

from collections.abc import Mapping, Sequence
from dataclasses import fields, is_dataclass
from enum import IntEnum
from functools import cache, lru_cache
from typing import Any, NewType, get_args, get_origin, get_type_hints

from eth_abi.abi import encode
from eth_abi.exceptions import DecodingError
from eth_utils.address import to_checksum_address
from pydantic import BaseModel

DECODING_ERRORS = (DecodingError, OverflowError, ValueError, TypeError)
"""The exceptions that eth-abi and ``from_abi_value`` raise for malformed data."""

SolidityString = NewType("SolidityString", str)
"""A Solidity ``string``. Any other ``str`` is an address or hex bytes."""

# Cached: a checksum needs a Keccak hash, and the same addresses recur in every round.
_checksummed = lru_cache(maxsize=4096)(to_checksum_address)


def abi_encode(types: Sequence[str], values: Sequence[object]) -> bytes:
    """Encode values like Solidity's ``abi.encode``. A ``str`` is read as hex, unless it is a ``string``."""
    pairs = zip(types, values, strict=True)
    return encode(types, [value if kind == "string" else to_abi_value(value) for kind, value in pairs])


def from_abi_value(kind: Any, value: Any) -> Any:
    """Convert a value decoded by eth-abi to the Python type ``kind``.

    Raises one of ``DECODING_ERRORS`` if the value does not fit.
    """
    if isinstance(value, bytes):
        return "0x" + value.hex()
    if isinstance(value, str):
        return value if kind is SolidityString else _checksummed(value)
    if not isinstance(value, tuple):
        return kind(value) if isinstance(kind, type) and issubclass(kind, IntEnum) else value
    if get_origin(kind) is tuple:
        item_type = get_args(kind)[0]
        return tuple(from_abi_value(item_type, part) for part in value)
    parts = zip(field_types(kind).items(), value, strict=True)
    return kind(**{name: from_abi_value(field_type, part) for (name, field_type), part in parts})


@cache
def field_types(struct: type) -> Mapping[str, Any]:
    """Return the field types of a dataclass or pydantic model by name, in declaration order.

    Raises:
        TypeError: ``struct`` is neither.
    """
    if issubclass(struct, BaseModel):
        return {name: field.annotation for name, field in struct.model_fields.items()}
    if not is_dataclass(struct):
        raise TypeError(f"{struct.__name__} is neither a dataclass nor a pydantic model")
    hints = get_type_hints(struct)
    return {field.name: hints[field.name] for field in fields(struct)}


def to_abi_value(value: object) -> Any:
    """Convert a value for ABI encoding: hex strings become bytes, models and tuples become lists."""
    if isinstance(value, str):
        return bytes.fromhex(value.removeprefix("0x"))
    if isinstance(value, BaseModel):
        return [to_abi_value(part) for _, part in value]
    return [to_abi_value(part) for part in value] if isinstance(value, list | tuple) else value
