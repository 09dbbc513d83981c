"""Signatures are compatible with eth_account, and invalid input raises only documented errors."""

import itertools
from contextlib import suppress
from typing import Any

import pytest
from eth_account import Account
from eth_account.messages import SignableMessage, encode_defunct, encode_typed_data
from eth_utils.address import is_address
from eth_utils.crypto import keccak
from hypothesis import given
from hypothesis import strategies as st

from contracts.errors import InvalidMessageError
from contracts.protocol.messages import Domain, Enrolment, Proposal
from contracts.protocol.signatures import (
    derive_address,
    new_private_key,
    personal_digest,
    recover_signer,
    sign,
)

CURVE_ORDER = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
"""Order of the secp256k1 group."""
EDGES = (0, 1, CURVE_ORDER // 2, CURVE_ORDER - 1, CURVE_ORDER, (1 << 256) - 1)
KEY = "0x" + "11" * 32
DIGEST = personal_digest("x")
NODE = "0x00000000000000000000000000000000000000AA"
DOMAIN = Domain(chain_id=31337, verifying_contract="0x5FC8d32690cc91D4c39d9d3abcBD16989F875707")

private_keys = st.integers(1, CURVE_ORDER - 1).map(lambda number: f"0x{number:064x}")
digests = st.binary(min_size=32, max_size=32).map(lambda data: "0x" + data.hex())


def eip191_hash(message: SignableMessage) -> bytes:
    """Return the hash that eth_account signs."""
    return keccak(b"\x19" + message.version + message.header + message.body)


def to_typed_data(message: Any) -> SignableMessage:
    """Return a protocol message in eth_account's typed-data form."""
    kinds = {name: kind for kind, name in map(str.split, message.STRUCT.split(","))}
    return encode_typed_data(
        domain_data={
            "name": "Collegium",
            "version": "5",
            "chainId": DOMAIN.chain_id,
            "verifyingContract": DOMAIN.verifying_contract,
        },
        message_types={
            type(message).__name__: [{"name": name, "type": kind} for name, kind in kinds.items()]
        },
        message_data=dict(zip(kinds, message.model_dump().values(), strict=True)),
    )


@given(digests, digests, st.integers(1, (1 << 64) - 1))
def test_a_message_is_hashed_as_eth_account_does(one: str, other: str, task: int) -> None:
    proposal = Proposal(node=NODE, task=task, round=2, context=one[:34], seal=other)
    assert proposal.digest(DOMAIN) == eip191_hash(to_typed_data(proposal))
    enrolment = Enrolment(
        node=NODE, signer=NODE, network=f"network {task}", flower_key="", certificate=one, invite=other
    )
    assert enrolment.digest(DOMAIN) == eip191_hash(to_typed_data(enrolment))


@given(st.text(), private_keys)
def test_a_text_is_signed_as_eth_account_does(text: str, key: str) -> None:
    message = encode_defunct(text=text)
    assert personal_digest(text) == eip191_hash(message)
    signature = sign(personal_digest(text), key)
    assert signature == "0x" + bytes(Account.sign_message(message, key).signature).hex()
    assert (
        recover_signer(personal_digest(text), signature)
        == derive_address(key)
        == Account.from_key(key).address
    )


def test_recovery_id_may_be_zero_based() -> None:
    signature = sign(DIGEST, KEY)
    from_zero = signature[:-2] + f"{int(signature[-2:], 16) - 27:02x}"
    assert recover_signer(DIGEST, from_zero) == derive_address(KEY)


@pytest.mark.parametrize("v", [0, 1, 2, 26, 27, 28, 29, 35, 255])
def test_any_signature_recovers_an_address_or_is_rejected(v: int) -> None:
    for r, s in itertools.product(EDGES, EDGES):
        with suppress(InvalidMessageError):
            assert is_address(recover_signer(DIGEST, f"0x{r:064x}{s:064x}{v:02x}"))


@pytest.mark.parametrize("signature", ["", "0x", "0x1b", "0x0", "nonsense", "é", "0x" + "11" * 1024])
def test_malformed_signature_is_rejected(signature: str) -> None:
    with pytest.raises(InvalidMessageError, match="cannot be read"):
        recover_signer(DIGEST, signature)


@pytest.mark.parametrize("key", ["0x" + "00" * 32, f"0x{CURVE_ORDER:064x}", "0x11", b"\x11" * 31])
def test_invalid_private_key_is_rejected_without_quoting_it(key: str | bytes) -> None:
    with pytest.raises(ValueError, match=r"^[a-z ]*private key$"):
        derive_address(key)


def test_generated_keys_are_valid_and_distinct() -> None:
    assert derive_address(new_private_key()) != derive_address(new_private_key())
