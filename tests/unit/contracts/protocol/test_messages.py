"""Tests for protocol messages: signatures bind every field, and errors name the invalid field."""

from typing import Any

import pytest
from eth_abi.abi import encode
from eth_account import Account
from eth_utils.crypto import keccak

from contracts.digests import ZERO_DIGEST, format_digest
from contracts.errors import InvalidMessageError
from contracts.protocol.messages import (
    BROKEN_SCORE,
    SCORE_LIMIT_MICRONATS,
    UNAVAILABLE_SCORE,
    Approval,
    Attestation,
    Commit,
    Domain,
    GroupConsent,
    Opening,
    OwnerChange,
    PayeeChange,
    Proposal,
    Reveal,
    Revocation,
    Rotation,
)
from contracts.protocol.signatures import is_signed_by
from tests.support.protocol_examples import digest

KEY = "0x" + "11" * 32
SIGNER = str(Account.from_key(KEY).address)
NODE = "0x00000000000000000000000000000000000000AA"
OTHER = "0x00000000000000000000000000000000000000BB"
DOMAIN = Domain(chain_id=31337, verifying_contract="0x5FC8d32690cc91D4c39d9d3abcBD16989F875707")
CONTEXT = "0x" + "c0" * 16


MESSAGES: dict[str, Any] = {
    "Approval": Approval(
        node=NODE, task=1, terms_digest=digest(1), policy_digest=digest(2), nonce=0, expiry_unix_s=9
    ),
    "Revocation": Revocation(node=NODE, task=1, nonce=3, expiry_unix_s=9),
    "Rotation": Rotation(node=NODE, signer=OTHER, nonce=4, expiry_unix_s=9),
    "GroupConsent": GroupConsent(node=NODE, group=2, member=OTHER, signer=OTHER, nonce=4, expiry_unix_s=9),
    "PayeeChange": PayeeChange(node=NODE, group=2, payee=OTHER, nonce=4, expiry_unix_s=9),
    "OwnerChange": OwnerChange(node=NODE, group=2, owner=OTHER, nonce=4, expiry_unix_s=9),
    "Proposal": Proposal(node=NODE, task=1, round=2, context=CONTEXT, seal=digest(3)),
    "Commit": Commit(node=NODE, task=1, round=2, context=CONTEXT, commitment=digest(4)),
    "Attestation": Attestation(
        node=NODE, task=1, round=2, context=CONTEXT, aggregate_digest=digest(5), score_micronats=-3
    ),
}
REVEAL = Reveal(
    node=NODE, task=1, round=2, context=CONTEXT, scores_micronats=(5, -6, BROKEN_SCORE), salt=digest(7)
)


@pytest.mark.parametrize("name", MESSAGES)
def test_the_signed_hash_is_eip_712(name: str) -> None:
    """Computed by hand from the EIP: 0x1901 ‖ domain separator ‖ hash of the struct."""
    message = MESSAGES[name]
    kinds = [member.split()[0] for member in message.STRUCT.split(",")]
    values = [
        bytes.fromhex(value[2:]) if kind.startswith("bytes") else value
        for value, kind in zip(message.model_dump().values(), kinds, strict=True)
    ]
    struct_hash = keccak(
        encode(
            ["bytes32", *kinds],
            [keccak(text=f"{name}({message.STRUCT})"), *values],
        )
    )
    domain_type = "EIP712Domain(string name,string version,uint256 chainId,address verifyingContract)"
    separator = keccak(
        encode(
            ["bytes32", "bytes32", "bytes32", "uint256", "address"],
            [
                keccak(text=domain_type),
                keccak(text="Collegium"),
                keccak(text="5"),
                DOMAIN.chain_id,
                DOMAIN.verifying_contract,
            ],
        )
    )
    assert message.digest(DOMAIN) == keccak(b"\x19\x01" + separator + struct_hash)


@pytest.mark.parametrize("name", MESSAGES)
def test_a_signature_binds_every_field_the_chain_and_the_contract(name: str) -> None:
    message = MESSAGES[name]
    signature = message.sign(DOMAIN, KEY)
    assert is_signed_by(SIGNER.lower(), format_digest(message.digest(DOMAIN)), signature)
    address = "0x00000000000000000000000000000000000000AB"
    others = dict.fromkeys(("node", "signer", "member", "payee", "owner"), address) | {
        "context": "0x" + "c1" * 16
    }
    for field in type(message).model_fields:
        value = getattr(message, field)
        if isinstance(value, int):
            change: Any = value + 1
        else:
            change = others.get(field, digest(99))
        assert not is_signed_by(
            SIGNER, format_digest(message.model_copy(update={field: change}).digest(DOMAIN)), signature
        )
    for domain in (Domain(1, DOMAIN.verifying_contract), Domain(DOMAIN.chain_id, NODE)):
        assert not is_signed_by(SIGNER, format_digest(message.digest(domain)), signature)
    assert not is_signed_by(NODE, format_digest(message.digest(DOMAIN)), signature)


@pytest.mark.parametrize("signature", ["", "0x", "0x1234", "0x" + "00" * 65, "0x" + "ff" * 65, "nonsense"])
def test_malformed_signature_is_rejected(signature: str) -> None:
    assert not is_signed_by(SIGNER, format_digest(MESSAGES["Commit"].digest(DOMAIN)), signature)


def test_seal_matches_the_protocol_definition() -> None:
    place = {"node": NODE, "task": 1, "round": 2, "context": CONTEXT}
    opening = Opening(**place, adapter_digest=digest(2), report_digest=digest(3))
    seal = keccak(hexstr="00" * 12 + NODE[2:] + "01" * 32 + "02" * 32 + "03" * 32)
    assert opening.proposal(digest(1)) == Proposal(**place, seal="0x" + seal.hex())


def test_commitment_matches_the_protocol_definition() -> None:
    scores = b"".join(score.to_bytes(32, "big", signed=True) for score in REVEAL.scores_micronats)
    abi_words = [
        (1).to_bytes(32, "big"),
        (2).to_bytes(32, "big"),
        bytes.fromhex(CONTEXT[2:]) + bytes(16),
        bytes(12) + bytes.fromhex(NODE[2:]),
        keccak(scores),
        bytes.fromhex(REVEAL.salt[2:]),
    ]
    assert REVEAL.commitment == "0x" + keccak(b"".join(abi_words)).hex()
    assert REVEAL.commit() == Commit(
        node=NODE, task=1, round=2, context=CONTEXT, commitment=REVEAL.commitment
    )


@pytest.mark.parametrize(
    "change",
    [
        {"node": "0x00000000000000000000000000000000000000AB"},
        {"task": 2},
        {"round": 3},
        {"context": "0x" + "c1" * 16},
        {"scores_micronats": (5, -6)},
        {"scores_micronats": (-6, 5, BROKEN_SCORE)},
        {"salt": digest(8)},
    ],
)
def test_the_commitment_hides_and_binds_every_field(change: dict[str, Any]) -> None:
    assert Reveal.parse(REVEAL.model_dump() | change).commitment != REVEAL.commitment


@pytest.mark.parametrize(
    ("name", "change", "where"),
    [
        ("Proposal", {"node": "0x12"}, "proposal.node"),
        ("Proposal", {"task": 0}, "proposal.task"),
        ("Proposal", {"task": 1 << 64}, "proposal.task"),
        ("Proposal", {"round": 1 << 32}, "proposal.round"),
        ("Proposal", {"context": "0x" + "C0" * 16}, "proposal.context"),
        ("Proposal", {"seal": ZERO_DIGEST[:-1]}, "proposal.seal"),
        ("Proposal", {"extra": 1}, "proposal.extra"),
        ("Commit", {"commitment": "00" * 32}, "commit.commitment"),
        ("Attestation", {"score_micronats": SCORE_LIMIT_MICRONATS + 1}, "attestation.score_micronats"),
        ("Attestation", {"score_micronats": BROKEN_SCORE}, "attestation.score_micronats"),
        ("Approval", {"nonce": -1}, "approval.nonce"),
    ],
)
def test_a_field_out_of_range_is_named(name: str, change: dict[str, Any], where: str) -> None:
    message = MESSAGES[name]
    with pytest.raises(InvalidMessageError, match=f"^{where}: "):
        type(message).parse(message.model_dump() | change)


@pytest.mark.parametrize("score", [SCORE_LIMIT_MICRONATS + 1, -SCORE_LIMIT_MICRONATS - 1, 1 << 31])
def test_a_score_is_within_the_limit_or_a_sentinel(score: int) -> None:
    with pytest.raises(InvalidMessageError, match=r"reveal\.scores_micronats\.0"):
        Reveal.parse(REVEAL.model_dump() | {"scores_micronats": (score,)})
    Reveal.parse(REVEAL.model_dump() | {"scores_micronats": (BROKEN_SCORE, UNAVAILABLE_SCORE)})


def test_a_reveal_has_at_most_one_score_for_each_possible_proposer() -> None:
    with pytest.raises(InvalidMessageError, match="scores_micronats"):
        Reveal.parse(REVEAL.model_dump() | {"scores_micronats": (0,) * 17})


def test_addresses_are_checksummed_whatever_their_case() -> None:
    lower = Commit.parse(MESSAGES["Commit"].model_dump() | {"node": SIGNER.lower()})
    assert lower.node == SIGNER


def test_non_object_input_is_rejected() -> None:
    for nothing in (None, [], "text", 3):
        with pytest.raises(InvalidMessageError):
            Commit.parse(nothing)
