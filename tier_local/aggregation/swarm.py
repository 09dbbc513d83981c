"""The updates of a swarm: who aggregates them, and how they are encrypted for that site.

A message is a random salt, the AES-256-GCM ciphertext and its tag. Its key is derived from the salt and the
two sites' session keys, which also authenticates the sender.
"""

import hashlib
import json
import os
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from contracts.adapter.manifest import Buffer
from contracts.buffers import split_buffer
from contracts.task import TaskSpec
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.files import mmap_chunks
from tier_local.common.rules import Rule
from tier_local.messages import (
    Aggregate,
    Train,
)
from tier_local.privacy.keys import SessionKey, SignedKey

COUNT_BYTES = 8
"""An update starts with the sender's number of records."""
_SALT_BYTES, _TAG_BYTES = 32, 16


@dataclass(frozen=True)
class Keyring:
    """A site's key for a job, and the verified keys of all members, including its own."""

    key: SessionKey
    peers: Mapping[str, SignedKey]

    def encrypt(self, recipient: str, context: str, chunks: Iterable[Buffer]) -> Iterator[bytes]:
        """Yield a message that only `recipient` can decrypt, and only with the same `context`."""
        yield (salt := os.urandom(_SALT_BYTES))
        encryptor = self._create_cipher(self.key.site, recipient, context, salt).encryptor()
        yield from map(encryptor.update, chunks)
        yield encryptor.finalize() + encryptor.tag

    def decrypt(self, sender: str, context: str, message: memoryview, folder: Path) -> memoryview:
        """Return a message's plaintext, in an unnamed temporary file in `folder`.

        Raises:
            PolicyRefusalError: It was changed, or has another sender, recipient or context.
        """
        decryptor = self._create_cipher(
            sender, self.key.site, context, bytes(message[:_SALT_BYTES])
        ).decryptor()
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
        peer = self.peers[recipient if sender == self.key.site else sender]
        members = sorted((site, each.public_key) for site, each in self.peers.items())
        purpose = json.dumps(["swarm", sender, recipient, context, members])
        key = self.key.derive_secret(peer, hashlib.sha256(purpose.encode()).digest(), salt)
        # Each key encrypts one message, so the nonce can be constant.
        return Cipher(algorithms.AES(key), modes.GCM(bytes(12)))


def select_aggregator(spec: TaskSpec, request: Train | Aggregate) -> str:
    """Return the member that aggregates an inner round. The role moves on with each one."""
    members = sorted(request.job.members)
    return members[request.count_earlier_inner_rounds(spec) % len(members)]


def count_update_bytes(spec: TaskSpec) -> int:
    """Return the size of an encrypted update."""
    return _SALT_BYTES + COUNT_BYTES + spec.manifest.file_bytes + _TAG_BYTES
