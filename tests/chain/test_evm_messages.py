"""Messages, events and views have the same fields in Python as in the ABI.

Fields are filled by position, so only their names reveal that two fields of one type are swapped. The
differential test checks that the contracts accept what Python signs.
"""

import re
from typing import Any, get_args

import pytest

from contracts.protocol import abi, messages, views
from contracts.protocol.codec import field_types
from contracts.protocol.events import EVENTS
from contracts.protocol.terms import Terms


def entries(contract: abi.ContractName, kind: str) -> dict[str, Any]:
    return {entry["name"]: entry for entry in abi.load(contract).abi if entry["type"] == kind}


def stem(name: str) -> str:
    """Normalise a Python or Solidity name and strip its unit."""
    return re.sub(r"(_unix_s|_s|_micronats|At|Seconds|Micronats)$", "", name).replace("_", "").lower()


def assert_same_fields(struct: type, parameters: list[dict[str, Any]]) -> None:
    fields = field_types(struct)
    assert [stem(name) for name in fields] == [stem(each["name"]) for each in parameters], struct
    for kind, parameter in zip(fields.values(), parameters, strict=True):
        of_one = get_args(kind)[0] if parameter["type"].endswith("[]") else kind
        if "components" in parameter:
            assert_same_fields(of_one, parameter["components"])
        elif parameter["internalType"].startswith("enum"):
            assert parameter["internalType"].removesuffix("[]") == f"enum {of_one.__name__}"


@pytest.mark.parametrize(
    ("contract", "function", "message"),
    [
        ("Registry", "rotate", messages.Rotation),
        ("Registry", "consent", messages.GroupConsent),
        ("Registry", "changePayee", messages.PayeeChange),
        ("Registry", "changeOwner", messages.OwnerChange),
        ("Tasks", "approve", messages.Approval),
        ("Tasks", "revoke", messages.Revocation),
        ("Rounds", "propose", messages.Proposal),
        ("Rounds", "open", messages.Opening),
        ("Rounds", "commit", messages.Commit),
        ("Rounds", "reveal", messages.Reveal),
        ("Rounds", "attest", messages.Attestation),
    ],
)
def test_a_message_has_the_fields_of_its_struct(
    contract: abi.ContractName, function: str, message: Any
) -> None:
    struct, *signature = entries(contract, "function")[function]["inputs"]
    assert_same_fields(message, struct["components"])
    if signature:
        assert message.STRUCT.split(",") == [
            f"{part['type']} {part['name']}" for part in struct["components"]
        ]


def test_terms_are_hashed_and_signed_as_the_struct_is() -> None:
    (struct,) = entries("Tasks", "function")["createTask"]["inputs"]
    assert Terms.STRUCT.split(",") == [f"{part['type']} {part['name']}" for part in struct["components"]]


@pytest.mark.parametrize("contract", EVENTS)
def test_every_contract_event_has_a_matching_python_type(contract: abi.ContractName) -> None:
    there = entries(contract, "event")
    for event in EVENTS[contract]:
        assert_same_fields(event, there.pop(event.__name__)["inputs"])
    assert [name for name in there if not name.startswith("EIP712")] == []


@pytest.mark.parametrize(
    ("contract", "function", "view"),
    [
        ("Registry", "nodeOf", views.NodeView),
        ("Lens", "taskOf", views.TaskView),
        ("Lens", "roundOf", views.RoundView),
    ],
)
def test_a_view_has_the_fields_of_its_struct(contract: abi.ContractName, function: str, view: type) -> None:
    (struct,) = entries(contract, "function")[function]["outputs"]
    assert_same_fields(view, struct["components"])
