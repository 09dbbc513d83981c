"""The ``Signer`` interface, and its implementation with an in-process key."""

from typing import Protocol

from contracts.protocol.messages import Attestation, Commit, Domain, Proposal
from contracts.protocol.signatures import personal_digest, sign
from tier_global.keys import SigningKey
from tier_global.rounds.exchange import build_identity_text

SignedRoundMessage = Proposal | Commit | Attestation
"""The messages that a node signs in a round. Openings and reveals need no signature."""


class Signer(Protocol):
    """Signs messages for one node. Every method may raise NodeRefusalError."""

    node: str
    """The node's address, under which it was admitted."""

    def address(self) -> str:
        """Return the address of the signing key, or of the contract wallet that it signs for."""

    def sign(self, message: SignedRoundMessage) -> str:
        """Return the EIP-712 signature of a message."""

    def identify(self, task: int, round_number: int, challenge: str) -> str:
        """Return the EIP-191 signature that proves the node's identity in one round.

        Args:
            task: The task's number.
            round_number: The round's number within the task.
            challenge: The coordinator's 32 random bytes, as 0x-prefixed hex.
        """


class KeySigner:
    """``Signer`` that signs any message with an in-process key, without validation.

    Args:
        node: The node's address.
        key: The signing key.
        domain: EIP-712 domain of the Rounds contract.
    """

    def __init__(self, node: str, key: SigningKey, domain: Domain) -> None:
        self.node = node
        self._key = key
        self._domain = domain

    def address(self) -> str:
        """Return the address of the signing key, or of the contract wallet that it signs for."""
        return self._key.address

    def sign(self, message: SignedRoundMessage) -> str:
        """Return the EIP-712 signature of a message."""
        return message.sign(self._domain, self._key.reveal())

    def identify(self, task: int, round_number: int, challenge: str) -> str:
        """Return the EIP-191 signature that proves the node's identity in one round.

        Args:
            task: The task's number.
            round_number: The round's number within the task.
            challenge: The coordinator's 32 random bytes, as 0x-prefixed hex.
        """
        text = build_identity_text(self._domain.chain_id, self.node, task, round_number, challenge)
        return sign(personal_digest(text), self._key.reveal())
