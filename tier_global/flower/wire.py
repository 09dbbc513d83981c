"""Requests and replies on the Flower wire: ``RecordDict`` in, typed messages out, and back.

A message is one ConfigRecord ``message`` with one text, ``json``. What arrives is hostile until it is
decoded: nothing is allocated by its word, and nothing is unpickled.
"""

from typing import TypeVar

from flwr.app import ConfigRecord, RecordDict
from pydantic import TypeAdapter, ValidationError

from contracts.sanitize import describe_validation_error
from tier_global.errors import MalformedMessageError
from tier_global.rounds.exchange import Reply, Request

MAX_TEXT_BYTES = 32 << 10
MAX_MESSAGE_BYTES = 2 * MAX_TEXT_BYTES
"""With what Flower writes around the text."""

_MESSAGE = "message"
_JSON = "json"

Message = TypeVar("Message", Request, Reply)
_REQUEST: TypeAdapter[Request] = TypeAdapter(Request)
_REPLY: TypeAdapter[Reply] = TypeAdapter(Reply)


def encode(message: Request | Reply) -> RecordDict:
    """The records that carry ``message``."""
    return RecordDict({_MESSAGE: ConfigRecord({_JSON: message.model_dump_json()})})


def decode_request(records: RecordDict) -> Request:
    """The request in ``records``.

    Raises:
        MalformedMessageError: a part is missing, unknown, too large or not what it should be.
    """
    return _decode(records, _REQUEST)


def decode_reply(records: RecordDict) -> Reply:
    """The reply in ``records``; raises as ``decode_request``."""
    return _decode(records, _REPLY)


def _decode(records: RecordDict, adapter: TypeAdapter[Message]) -> Message:
    config = records.get(_MESSAGE)
    if len(records) != 1 or not isinstance(config, ConfigRecord) or config.keys() != {_JSON}:
        raise MalformedMessageError("a message is one ConfigRecord with one text")
    text = config[_JSON]
    if not isinstance(text, str) or len(text) > MAX_TEXT_BYTES:
        raise MalformedMessageError(f"the message is no text of at most {MAX_TEXT_BYTES} bytes")
    try:
        return adapter.validate_json(text)
    except ValidationError as error:
        raise MalformedMessageError(describe_validation_error(error, "the message")) from error
