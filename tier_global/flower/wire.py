"""Serialization of requests and replies to and from Flower's ``RecordDict``.

A message is a single ConfigRecord named ``message`` with a single string named ``json``. Incoming data is
untrusted: it never determines the size of an allocation, and nothing is unpickled.
"""

from contextlib import suppress
from typing import TypeVar

from flwr.app import ConfigRecord, RecordDict
from pydantic import BaseModel, TypeAdapter, ValidationError

import collegium
from contracts.sanitize import describe_validation_error
from contracts.versions import NODE_MESSAGES, Version, describe_mismatch
from tier_global.errors import MalformedMessageError
from tier_global.rounds.exchange import RoundReply, RoundRequest

MAX_TEXT_BYTES = 32 << 10
MAX_MESSAGE_BYTES = 2 * MAX_TEXT_BYTES
"""Maximum size of a message, including Flower's framing."""

_MESSAGE = "message"
_JSON = "json"

Message = TypeVar("Message", RoundRequest, RoundReply)
_REQUEST: TypeAdapter[RoundRequest] = TypeAdapter(RoundRequest)
_REPLY: TypeAdapter[RoundReply] = TypeAdapter(RoundReply)


class _Sender(BaseModel):
    """The part of a request that every message format has."""

    hub_version: Version


def encode(message: RoundRequest | RoundReply) -> RecordDict:
    """Serialize a request or reply into the content of a Flower message."""
    return RecordDict({_MESSAGE: ConfigRecord({_JSON: message.model_dump_json()})})


def decode_request(records: RecordDict) -> RoundRequest:
    """Parse the request in the content of a Flower message.

    Raises:
        MalformedMessageError: A part is missing, unknown, too large or invalid.
    """
    return _decode(records, _REQUEST)


def decode_reply(records: RecordDict) -> RoundReply:
    """Parse the reply in the content of a Flower message.

    Raises:
        MalformedMessageError: A part is missing, unknown, too large or invalid.
    """
    return _decode(records, _REPLY)


def _decode(records: RecordDict, adapter: TypeAdapter[Message]) -> Message:
    config = records.get(_MESSAGE)
    if len(records) != 1 or not isinstance(config, ConfigRecord) or config.keys() != {_JSON}:
        raise MalformedMessageError("a message must be one ConfigRecord with one string")
    text = config[_JSON]
    if not isinstance(text, str) or len(text) > MAX_TEXT_BYTES:
        raise MalformedMessageError(f"the message must be a string of at most {MAX_TEXT_BYTES} bytes")
    try:
        return adapter.validate_json(text)
    except ValidationError as error:
        with suppress(ValidationError):
            hub = _Sender.model_validate_json(text).hub_version
            if adapter is _REQUEST and not NODE_MESSAGES.is_used_by(hub):
                node = NODE_MESSAGES.label(collegium.__version__)
                raise MalformedMessageError(describe_mismatch(hub=hub, node=node)) from error
        raise MalformedMessageError(describe_validation_error(error, "the message")) from error
