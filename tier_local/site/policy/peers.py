"""A hospital's key for its peers, and authenticated encryption between two hospitals.

The policy pins the peers' public keys. Certificates would not do, because the network, against which this
protects, issues them.

A message is a random salt, the AES-256-GCM ciphertext and its tag. Its key is derived with HKDF (RFC 5869)
from the salt and the X25519 secret (RFC 7748) of the two static keys, which also authenticates the sender.
"""

import hashlib
import json
import os
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from collegium.system.files import atomic_write, locked_folder
from contracts.adapter.manifest import Buffer
from contracts.buffers import split_buffer
from tier_local.errors import PolicyRefusalError
from tier_local.files import mmap_chunks
from tier_local.rules import Rule

PEER_KEY_FILE = "peer.key"
_SALT_BYTES, _TAG_BYTES = 32, 16
OVERHEAD_BYTES = _SALT_BYTES + _TAG_BYTES
"""The bytes that encryption adds to a message."""


@dataclass(frozen=True)
class Keyring:
    """A site's name and private key, and the hexadecimal public keys of all peers, including its own."""

    site: str
    private_key: X25519PrivateKey
    peers: Mapping[str, str]

    @classmethod
    def for_simulation(cls, site: str, peers: Iterable[str]) -> Self:
        """Derive all keys from the sites' names, which protects nothing."""
        keys = {
            name: X25519PrivateKey.from_private_bytes(hashlib.sha256(name.encode()).digest())
            for name in peers
        }
        return cls(site, keys[site], {name: format_public_key(key) for name, key in keys.items()})

    def encrypt(self, recipient: str, context: str, chunks: Iterable[Buffer]) -> Iterator[bytes]:
        """Yield a message that only `recipient` can decrypt, and only with the same `context`."""
        yield (salt := os.urandom(_SALT_BYTES))
        encryptor = self._create_cipher(self.site, recipient, context, salt).encryptor()
        yield from map(encryptor.update, chunks)
        yield encryptor.finalize() + encryptor.tag

    def decrypt(self, sender: str, context: str, message: memoryview, folder: Path) -> memoryview:
        """Return a message's plaintext, in an unnamed temporary file in `folder`.

        Raises:
            PolicyRefusalError: It was changed, or has another sender, recipient or context.
        """
        decryptor = self._create_cipher(sender, self.site, context, bytes(message[:_SALT_BYTES])).decryptor()
        plaintext = mmap_chunks(map(decryptor.update, split_buffer(message[_SALT_BYTES:-_TAG_BYTES])), folder)
        try:
            decryptor.finalize_with_tag(bytes(message[-_TAG_BYTES:]))
        except InvalidTag:
            raise PolicyRefusalError(
                Rule.PEERS,
                f"the update of {sender} is forged or from another round, or your `peers` differ from its",
            ) from None
        return plaintext

    def _create_cipher(self, sender: str, recipient: str, context: str, salt: bytes) -> Cipher[modes.GCM]:
        peer = self.peers[recipient if sender == self.site else sender]
        secret = self.private_key.exchange(X25519PublicKey.from_public_bytes(bytes.fromhex(peer)))
        info = json.dumps(["collegium.peers/1", sender, recipient, context, sorted(self.peers.items())])
        key = HKDF(SHA256(), length=32, salt=salt, info=hashlib.sha256(info.encode()).digest()).derive(secret)
        # Each key encrypts one message, so the nonce can be constant.
        return Cipher(algorithms.AES(key), modes.GCM(bytes(12)))


def load_peer_key(state_folder: Path) -> X25519PrivateKey:
    """Return the site's private key, created on first use. Raises `PolicyRefusalError` if damaged."""
    state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    file = state_folder / PEER_KEY_FILE
    with locked_folder(state_folder):
        if not file.exists():
            atomic_write(file, X25519PrivateKey.generate().private_bytes_raw(), is_private=True)
    try:
        return X25519PrivateKey.from_private_bytes(file.read_bytes())
    except ValueError:
        raise PolicyRefusalError(Rule.PEERS, f"{file} is damaged; restore it from a backup") from None


def format_public_key(key: X25519PrivateKey) -> str:
    """Return the public key in the form in which a policy pins it."""
    return key.public_key().public_bytes_raw().hex()
