"""The committed artifacts load and link. `test_forge` compares them with the sources."""

import re
from typing import get_args

import pytest

from contracts.protocol import abi

LIBRARY = "0x" + "ab" * 20
RUNTIME_LIMIT_BYTES = 24_576
"""EIP-170; creation code, which is measured here, is a little longer than what it deploys."""


@pytest.mark.parametrize("name", get_args(abi.ContractName))
def test_every_contract_loads(name: abi.ContractName) -> None:
    artifact = abi.load(name)
    assert artifact.name == name
    linked = artifact.link(dict.fromkeys(artifact.link_references, LIBRARY))
    assert linked.link_references == {}
    code = bytes.fromhex(linked.bytecode.removeprefix("0x"))
    assert 0 < len(artifact.runtime.bytecode) // 2 < min(len(code), RUNTIME_LIMIT_BYTES)


def test_linking_replaces_placeholders_by_the_address_and_nothing_else() -> None:
    rounds = abi.load("Rounds")
    linked = rounds.link({"Settlement": LIBRARY.upper().replace("0X", "0x")})
    assert re.sub(r"__\$[0-9a-f]{34}\$__", LIBRARY[2:], rounds.bytecode) == linked.bytecode
    assert linked.bytecode.count(LIBRARY[2:]) == len(rounds.link_references["Settlement"])


@pytest.mark.parametrize("libraries", [{}, {"Other": LIBRARY}, {"Settlement": LIBRARY, "Other": LIBRARY}])
def test_linking_requires_exactly_the_referenced_libraries(libraries: dict[str, str]) -> None:
    with pytest.raises(abi.LibraryLinkError, match="Settlement"):
        abi.load("Rounds").link(libraries)


@pytest.mark.parametrize("address", ["", "0x", "0x" + "ab" * 19, "0x" + "zz" * 20])
def test_linking_rejects_invalid_addresses(address: str) -> None:
    with pytest.raises(abi.LibraryLinkError, match="address"):
        abi.load("Rounds").link({"Settlement": address})


def test_loading_an_unknown_contract_fails() -> None:
    with pytest.raises(FileNotFoundError, match="Nothing"):
        abi.load("Nothing")


def test_rounds_abi_declares_its_custom_errors() -> None:
    errors = {entry["name"] for entry in abi.load("Rounds").abi if entry["type"] == "error"}
    assert {
        "WrongPhase",
        "WrongContext",
        "WrongSeal",
        "NotDrawn",
        "AlreadySent",
        "WrongSignature",
    } <= errors
