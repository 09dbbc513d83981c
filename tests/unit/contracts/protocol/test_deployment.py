"""Deployment files."""

import json
from pathlib import Path
from typing import get_args

import pytest

from contracts.digests import sha256_digest
from contracts.protocol.abi import CONTRACT_VERSION, ContractName, load
from contracts.protocol.deployment import Deployment, InvalidDeploymentError, OtherContractVersionError
from contracts.protocol.invite import Invite

BYTECODE_DIGESTS = {
    3: "0x4e7817ca39600a31290131c42607a05850310d9af3a8b040c1e3a5f1b278a8d3",
    4: "0x94c020f3c40362a1f6bde5bcdcefce7359723e1ce539dee95a5cfd8efbd34a05",
    5: "0x21a8768cbdfaa08a697711b856d3f01ae614ea024897c113c86559c29e5b1445",
}
"""By contract version. Never change a released entry: the verifier would call its deployments forgeries."""
FIELDS = {
    "contract_version": CONTRACT_VERSION,
    "chain_id": 31337,
    "registry": "0xCf7Ed3AccA5a467e9e704C703E8D87F634fB0Fc9",
    "tasks": "0xDc64a140Aa3E981100a9becA4E685f962f0cF6C9",
    "rounds": "0x5fc8d32690cc91d4c39d9d3abcbd16989f875707",
    "lens": "0x0165878A594ca255338adfa4d48449f69242Eb8F",
    "anchors": "0xa513E6E4b8f2a923D98304ec87F64353C4D5C853",
    "council": "0x5FbDB2315678afecb367f032d93F642f64180aa3",
    "settlement": "0x" + "11" * 20,
    "randomness": "0x" + "22" * 20,
    "block": 7,
}


def test_file_round_trips_and_addresses_are_checksummed() -> None:
    deployment = Deployment.parse(json.dumps(FIELDS).encode())
    assert deployment.rounds == "0x5FC8d32690cc91D4c39d9d3abcBD16989F875707"
    assert deployment.rounds_domain.verifying_contract == deployment.rounds
    assert deployment.tasks_domain.verifying_contract == deployment.tasks
    assert deployment.registry_domain.verifying_contract == deployment.registry
    assert Deployment.parse(deployment.to_json()) == deployment
    assert "Treasury" not in deployment.addresses


@pytest.mark.parametrize(
    ("change", "where"),
    [
        ({"rounds": "0x12"}, "rounds"),
        ({"chain_id": 0}, "chain_id"),
        ({"contract_version": None}, "contract_version"),
        ({"block": -1}, "block"),
        ({"randomness_code_hash": "0x12"}, "randomness_code_hash"),
        ({"extra": 1}, "extra"),
        ({"council": None}, "council"),
    ],
)
def test_a_wrong_field_is_named(change: dict[str, object], where: str) -> None:
    with pytest.raises(InvalidDeploymentError, match=f"deployment {where}: "):
        Deployment.parse(json.dumps(FIELDS | change).encode())


def test_invalid_json_is_rejected() -> None:
    with pytest.raises(InvalidDeploymentError, match="the file"):
        Deployment.parse(b"{")


@pytest.mark.parametrize("version", [CONTRACT_VERSION - 1, CONTRACT_VERSION + 1])
def test_another_version_is_recognized_whatever_its_fields(version: int) -> None:
    for fields in (FIELDS, {"unknown": 1}):
        deployment = {**fields, "contract_version": version}
        with pytest.raises(OtherContractVersionError):
            Deployment.parse(json.dumps(deployment).encode())
        with pytest.raises(OtherContractVersionError):
            Invite.parse(json.dumps({"deployment": deployment}))


def test_changed_bytecode_needs_a_new_version() -> None:
    names = sorted(set(get_args(ContractName)) - {"TestToken"})
    digest = sha256_digest("".join(load(name).runtime.bytecode for name in names).encode())
    assert BYTECODE_DIGESTS.get(CONTRACT_VERSION) == digest, (
        "raise CONTRACT_VERSION and the EIP-712 version in Solidity, then add the new digest"
    )
    assert f"contract version {CONTRACT_VERSION}" in (Path(__file__).parents[4] / "CHANGELOG.md").read_text(
        "utf-8"
    )
