"""Tests for decoding EVM logs into typed events."""

from typing import Any, get_args

import pytest
from eth_abi.abi import encode
from eth_utils.abi import collapse_if_tuple
from eth_utils.crypto import keccak

from contracts.protocol import abi
from contracts.protocol.events import (
    EVENTS,
    ContractEvent,
    Drawn,
    EventDecoder,
    InvalidLogError,
    PhaseChanged,
)
from contracts.protocol.phase import Phase
from tests.support.protocol_examples import DEPLOYMENT


def test_no_event_is_missing_from_the_union() -> None:
    assert {event for events in EVENTS.values() for event in events} == set(get_args(ContractEvent))


def make_log(contract: abi.ContractName, name: str, values: dict[str, Any]) -> tuple[list[bytes], bytes]:
    """Return a log as the contract would emit it."""
    inputs = next(entry["inputs"] for entry in abi.load(contract).abi if entry.get("name") == name)
    signature = f"{name}({','.join(collapse_if_tuple(each) for each in inputs)})"
    topics = [encode([each["type"]], [values[each["name"]]]) for each in inputs if each["indexed"]]
    plain = [each for each in inputs if not each["indexed"]]
    data = encode([collapse_if_tuple(each) for each in plain], [values[each["name"]] for each in plain])
    return [keccak(text=signature), *topics], data


PHASE_CHANGED = make_log(
    "Rounds",
    "PhaseChanged",
    {"task": 7, "round": 2, "phase": 4, "context": b"\x0c" * 16, "deadline": 1_800_000_000},
)


def test_indexed_and_plain_values_become_fields() -> None:
    decoder = EventDecoder(DEPLOYMENT)
    topics, data = PHASE_CHANGED
    assert decoder.decode(DEPLOYMENT.rounds, topics, data) == PhaseChanged(
        7, 2, Phase.COMMITTING, "0x" + "0c" * 16, 1_800_000_000
    )
    first, second = "0x" + "aB" * 20, "0x" + "11" * 20
    topics, data = make_log(
        "Rounds",
        "Drawn",
        {
            "task": 1,
            "round": 1,
            "seed": b"\x5e" * 32,
            "proposers": [first],
            "voters": [second, first],
        },
    )
    drawn = decoder.decode(DEPLOYMENT.rounds.lower(), topics, data)
    assert isinstance(drawn, Drawn)
    assert [node.lower() for node in drawn.voters] == [second, first.lower()]
    assert drawn.proposers == (drawn.voters[1],) != (first,), "addresses are checksummed"


def test_unrelated_logs_are_ignored() -> None:
    decoder = EventDecoder(DEPLOYMENT)
    topics, data = PHASE_CHANGED
    assert decoder.decode(DEPLOYMENT.tasks, topics, data) is None, "of another contract"
    assert decoder.decode(DEPLOYMENT.rounds, [keccak(text="Other()")], b"") is None
    assert decoder.decode(DEPLOYMENT.rounds, [], b"") is None


def test_malformed_log_is_rejected() -> None:
    decoder = EventDecoder(DEPLOYMENT)
    topics, data = PHASE_CHANGED
    unknown_phase = make_log(
        "Rounds", "PhaseChanged", {"task": 7, "round": 2, "phase": 77, "context": b"", "deadline": 1}
    )
    for bad_topics, bad_data in ((topics[:-1], data), (topics, data[:-1]), (topics, b""), unknown_phase):
        with pytest.raises(InvalidLogError, match="PhaseChanged"):
            decoder.decode(DEPLOYMENT.rounds, bad_topics, bad_data)
