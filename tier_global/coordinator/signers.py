"""Verification of nodes' signatures against the signing keys that the hub has indexed.

A node may rotate its key at any time. Its signer may also be a contract wallet (ERC-1271), whose signatures
only the chain can check; the hub makes that call.
"""

from collections.abc import Mapping

from contracts.digests import format_digest
from contracts.protocol.signatures import is_signed_by
from tier_global.rounds.hub_client import HttpHub


class SignatureVerifier:
    """Verifies nodes' signatures with cached signing keys, refreshed when a signature does not match."""

    def __init__(self, hub: HttpHub) -> None:
        self._hub = hub
        self._known: Mapping[str, str] = {}

    def is_node(self, node: str) -> bool:
        """Return whether the address belongs to a known node."""
        if node not in self._known:
            self._known = self._hub.signers()
        return node in self._known

    def has_signed(self, node: str, digest: bytes, signature: str) -> bool:
        """Return whether the node signed the digest, with its key or through its ERC-1271 wallet.

        Args:
            node: The node's address.
            digest: The signed 32-byte digest.
            signature: The signature, as 0x-prefixed hex.
        """
        if not self.is_node(node):
            return False
        signed = format_digest(digest)
        if is_signed_by(self._known.get(node, ""), signed, signature):
            return True
        # The node may have rotated its key since the cache was filled.
        self._known = self._hub.signers()
        if is_signed_by(self._known.get(node, ""), signed, signature):
            return True
        return self._hub.accepts(node, signed, signature)
