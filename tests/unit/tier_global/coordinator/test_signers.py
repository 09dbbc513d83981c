"""Tests for verifying node signatures: keys, rotated keys and contract wallets."""

from collections.abc import Mapping
from dataclasses import dataclass, field

import pytest

from contracts.digests import format_digest
from contracts.protocol.signatures import derive_address, new_private_key, personal_digest, sign
from tier_global.coordinator.signers import SignatureVerifier

KEY, OTHER_KEY = new_private_key(), new_private_key()
NODE, WALLET = "0x" + "0A" * 20, "0x" + "0b" * 20
DIGEST = personal_digest("anything")


@dataclass
class FakeSignerDirectory:
    """A hub that records its calls; wallets accept signatures by OTHER_KEY."""

    known: dict[str, str]
    reads: int = 0
    wallet_checks: list[tuple[str, str, str]] = field(default_factory=list)

    def signers(self) -> Mapping[str, str]:
        """Return the current signing keys."""
        self.reads += 1
        return dict(self.known)

    def accepts(self, node: str, digest: str, signature: str) -> bool:
        """Return whether the node has a wallet that accepts the signature."""
        self.wallet_checks.append((node, digest, signature))
        return self.known[node] == WALLET and signature == signature_by(OTHER_KEY)


def signature_by(key: str) -> str:
    return sign(DIGEST, key)


def test_key_signature_needs_one_directory_read() -> None:
    directory = FakeSignerDirectory({NODE: derive_address(KEY)})
    signers = SignatureVerifier(directory)
    assert signers.has_signed(NODE, DIGEST, signature_by(KEY))
    assert signers.has_signed(NODE, DIGEST, signature_by(KEY))
    assert (directory.reads, directory.wallet_checks) == (1, [])


def test_rotated_key_is_reloaded() -> None:
    directory = FakeSignerDirectory({NODE: derive_address(KEY)})
    signers = SignatureVerifier(directory)
    assert signers.is_node(NODE)
    directory.known[NODE] = derive_address(OTHER_KEY)
    assert signers.has_signed(NODE, DIGEST, signature_by(OTHER_KEY))
    assert not signers.has_signed(NODE, DIGEST, signature_by(KEY))


def test_wallet_is_consulted_if_the_key_did_not_sign() -> None:
    directory = FakeSignerDirectory({NODE: WALLET})
    signers = SignatureVerifier(directory)
    assert signers.has_signed(NODE, DIGEST, signature_by(OTHER_KEY))
    assert directory.wallet_checks == [(NODE, format_digest(DIGEST), signature_by(OTHER_KEY))]
    assert not signers.has_signed(NODE, DIGEST, signature_by(KEY))


@pytest.mark.parametrize("signature", ["0x" + "ff" * 65, "0x" + "00" * 1024])
def test_malformed_signature_is_rejected(signature: str) -> None:
    assert not SignatureVerifier(FakeSignerDirectory({NODE: derive_address(KEY)})).has_signed(
        NODE, DIGEST, signature
    )


def test_unknown_node_is_rejected() -> None:
    directory = FakeSignerDirectory({})
    assert not SignatureVerifier(directory).has_signed(NODE, DIGEST, signature_by(KEY))
    assert directory.wallet_checks == []
