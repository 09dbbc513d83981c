"""Whether a node has signed something: by its signing key, as the orchestrator knows it.

A node may change its key at any time. It may be a contract wallet (ERC-1271), which only the chain can ask;
the orchestrator does.
"""

from collections.abc import Mapping
from typing import Protocol

from contracts.digests import format_digest
from contracts.errors import InvalidMessageError
from contracts.protocol.signatures import recover_signer


class SignerDirectory(Protocol):
    """Who knows the signing keys. Every method may raise HubUnavailableError or HubRejectedError."""

    def signers(self) -> Mapping[str, str]:
        """Signing key address by node address."""

    def accepts(self, node: str, digest: str, signature: str) -> bool:
        """Whether the chain would take a signature over a digest as the node's signing key's."""


class SignatureVerifier:
    """Signing key by node: read once, and again where a signature does not fit."""

    def __init__(self, directory: SignerDirectory) -> None:
        self._directory = directory
        self._known: Mapping[str, str] = {}

    def is_node(self, node: str) -> bool:
        """Whether it is a node at all."""
        if node not in self._known:
            self._known = self._directory.signers()
        return node in self._known

    def has_signed(self, node: str, digest: bytes, signature: str) -> bool:
        """Whether the node has signed the digest; what its key did not, its wallet is asked about."""
        if not self.is_node(node):
            return False
        recovered = _try_recover(digest, signature)
        if self._is_signing_key(node, recovered):
            return True
        # It may have changed its key since.
        self._known = self._directory.signers()
        if self._is_signing_key(node, recovered):
            return True
        return self._directory.accepts(node, format_digest(digest), signature)

    def _is_signing_key(self, node: str, account: str | None) -> bool:
        return account is not None and account == self._known.get(node, "").lower()


def _try_recover(digest: bytes, signature: str) -> str | None:
    try:
        return recover_signer(digest, signature).lower()
    except InvalidMessageError:
        return None
