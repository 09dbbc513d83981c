"""Tests for the Flower wire format: round trips and hostile messages."""

import json

import numpy as np
import pytest
from flwr.app import Array, ArrayRecord, ConfigRecord, MetricRecord, RecordDict

from contracts.protocol.messages import Commit
from tier_global.errors import MalformedMessageError
from tier_global.flower import wire
from tier_global.flower.wire import decode_reply, decode_request, encode
from tier_global.rounds.exchange import (
    AttestRequest,
    CommitReply,
    IdentifyRequest,
    RefusalReply,
    RevealRequest,
    RoundRequest,
    TrainRequest,
)

CHALLENGE = "0x" + "42" * 32


def train_request() -> TrainRequest:
    return TrainRequest(task=1, round=2, grant="collegium_a-secret")


@pytest.mark.parametrize(
    "request_",
    [
        IdentifyRequest(task=1, round=1, challenge=CHALLENGE),
        train_request(),
        RevealRequest(task=1, round=1),
        AttestRequest(task=1, round=1, grant="g"),
    ],
    ids=lambda request_: request_.stage,
)
def test_request_round_trips(request_: RoundRequest) -> None:
    assert decode_request(encode(request_)) == request_


def test_refusal_round_trips() -> None:
    refusal = RefusalReply(task=1, round=1, code="too_late", reason="the deadline has passed")
    assert decode_reply(encode(refusal)) == refusal


def test_a_grant_is_not_printed() -> None:
    assert "secret" not in repr(train_request())


def test_request_is_not_accepted_as_a_reply() -> None:
    with pytest.raises(MalformedMessageError):
        decode_reply(encode(train_request()))


def message(fields: object, **parts: object) -> RecordDict:
    text = fields if isinstance(fields, str) else json.dumps(fields)
    return RecordDict({"message": ConfigRecord({"json": text, **parts})})  # type: ignore[dict-item]


GOOD = IdentifyRequest(task=1, round=1, challenge=CHALLENGE).model_dump()


@pytest.mark.parametrize(
    "records",
    [
        RecordDict(),
        RecordDict({"message": MetricRecord({"json": 1})}),
        RecordDict({"message": ConfigRecord()}),
        RecordDict({"message": ConfigRecord({"json": b"{}"})}),
        message("{"),
        message("[" * 10_000),
        message("[]"),
        message("null"),
        message({}),
        message(GOOD | {"stage": "sing"}),
        message(GOOD | {"task": 0}),
        message(GOOD | {"task": 1 << 64}),
        message(GOOD | {"round": -1}),
        message(GOOD | {"challenge": "0x12"}),
        message(GOOD | {"extra": 1}),
        message({name: value for name, value in GOOD.items() if name != "challenge"}),
        message(GOOD, unknown=b"{}"),
        message({"stage": "train", "task": 1, "round": 1}),
        message({"stage": "train", "task": 1, "round": 1, "grant": "g\r\nHost: elsewhere"}),
    ],
)
def test_a_hostile_message_is_refused(records: RecordDict) -> None:
    with pytest.raises(MalformedMessageError):
        decode_request(records)


def test_text_length_is_limited() -> None:
    text = json.dumps(GOOD)
    decode_request(message(text.ljust(wire.MAX_TEXT_BYTES)))
    with pytest.raises(MalformedMessageError, match=f"at most {wire.MAX_TEXT_BYTES} bytes"):
        decode_request(message(text.ljust(wire.MAX_TEXT_BYTES + 1)))


@pytest.mark.parametrize("seconds", ["NaN", "Infinity", "-Infinity", "1e999"])
def test_durations_must_be_finite(seconds: str) -> None:
    address, digest, signature = "0x" + "11" * 20, "0x" + "22" * 32, "0x" + "33" * 65
    commit = Commit(node=address, task=1, round=1, context="0x" + "44" * 16, commitment=digest)
    reply = CommitReply(task=1, round=1, commit=commit, signature=signature, seconds={"evaluate": 1.5})
    header = reply.model_dump_json()
    assert decode_reply(message(header)) == reply
    with pytest.raises(MalformedMessageError, match="seconds"):
        decode_reply(message(header.replace("1.5", seconds)))


def test_unknown_records_are_refused() -> None:
    for name, record in (("other", ConfigRecord()), ("adapter", ArrayRecord({"file": Array(np.zeros(3))}))):
        records = encode(train_request())
        records[name] = record
        with pytest.raises(MalformedMessageError):
            decode_request(records)


def test_error_message_does_not_echo_the_input() -> None:
    with pytest.raises(MalformedMessageError) as refusal:
        decode_request(message(GOOD | {"challenge": "secret" * 50}))
    assert "secret" not in str(refusal.value)
