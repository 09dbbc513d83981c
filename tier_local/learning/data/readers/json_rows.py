"""JSON Lines and JSON arrays, whose objects may be FHIR resources."""

import json
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import IO, Any

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.readers.fhir import decode_attachments
from tier_local.learning.data.readers.text import CHUNK_CHARACTERS, MAX_CHARACTERS, TextFile
from tier_local.learning.data.records import InvalidRecordError, load_json
from tier_local.learning.data.rows import Row

_BETWEEN = re.compile(r"[\s,]*")


def parse_object(value: object) -> Mapping[str, Any] | InvalidRecordError:
    """Return the fields of a JSON object or FHIR resource, or the reason why it is no record."""
    if not isinstance(value, dict):
        return InvalidRecordError("the record", "not a JSON object")
    if "resourceType" not in value:
        return value
    if "entered-in-error" in (value.get("status"), value.get("docStatus")):
        return InvalidRecordError("status", "entered in error")
    return dict(decode_attachments(value))


def _parse_json(text: str) -> Mapping[str, Any] | InvalidRecordError:
    try:
        return parse_object(load_json("the record", text))
    except InvalidRecordError as error:
        return error
    except RecursionError:
        return InvalidRecordError("the record", "nested too deeply")
    except ValueError:
        return InvalidRecordError("the record", "not JSON")


def read_json_lines(file: TextFile) -> Iterator[Row]:
    """Yield a row for each filled line."""
    for number, line in enumerate(file.read_lines(), 1):
        if line.strip():
            yield Row(number, _parse_json(line))


def read_json_array(file: TextFile) -> Iterator[Row]:
    """Yield a row for each item. Raises `InvalidInputError` at one that is malformed or too long."""
    with file.open() as text:
        yield from _read_items(file.path, text)


def _read_items(path: Path, text: IO[str]) -> Iterator[Row]:
    decoder = json.JSONDecoder()
    buffer, position, number = text.read(CHUNK_CHARACTERS).lstrip()[1:], 0, 1
    while True:
        position = _BETWEEN.match(buffer, position).end()  # type: ignore[union-attr]  # it matches everywhere
        if buffer[position : position + 1] == "]":
            if buffer[position + 1 :].strip() or text.read(CHUNK_CHARACTERS).strip():
                raise InvalidInputError(
                    f"{path} has extra data after its JSON array; use a single array, or JSON lines"
                )
            return
        try:
            _, end = decoder.raw_decode(buffer, position)
        except (ValueError, RecursionError):
            more = text.read(CHUNK_CHARACTERS)
            if more and len(buffer) - position > MAX_CHARACTERS:
                raise InvalidInputError(
                    f"{path}: record {number} has more than {MAX_CHARACTERS:,} characters, or is invalid "
                    "JSON; remove it"
                ) from None
            if not more:
                raise InvalidInputError(
                    f"{path} is invalid or truncated JSON from record {number} on; with JSON lines, only "
                    "invalid records would be lost"
                ) from None
            buffer, position = buffer[position:] + more, 0
            continue
        yield Row(number, _parse_json(buffer[position:end]))
        position, number = end, number + 1
