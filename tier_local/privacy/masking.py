"""The cryptography of secure aggregation: pairwise masks that cancel in a sum (ia.cr/2017/281).

Values are fixed-point numbers modulo 2³², so a masked update is as large as one in float32. Each pair of
sites derives a ChaCha20 stream (RFC 8439) from X25519 (RFC 7748) and HKDF (RFC 5869); one adds it, and the
other subtracts it. Each site also adds a self mask, whose seed it reveals only when the sum is complete.

Unlike in the paper, pairwise seeds are never revealed. After a drop-out the remaining sites mask again, and
the self masks keep the abandoned uploads secret.
"""

import hashlib
import json
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence

import numpy as np
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms
from numpy.typing import NDArray

from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.privacy.keys import Identity, SessionKey, SignedKey

VALUE_BYTES = 4


class MaskingSession:
    """One site's keys for one result. Each sum takes `join`, `mask` and `reveal`, in this order.

    Args:
        identity: Signs the site's messages.
        context: Describes the work. Sites accept each other's keys only if this is the same.
        records: The count from which the site's weight follows.

    Attributes:
        signed_key: The message that the server relays to the other sites.
        cohort: The sorted sites of the current sum.
    """

    def __init__(self, identity: Identity, context: str, records: int) -> None:
        self._identity, self._context, self._key = identity, context, SessionKey(identity, context, records)
        self.signed_key = self._key.signed
        self.cohort: tuple[str, ...] = ()
        self._keys: Mapping[str, SignedKey] = {}
        self._transcript = self._self_seed = b""

    def join(
        self, keys: Mapping[str, SignedKey], label: str, peers: Mapping[str, str] | None, min_sites: int
    ) -> str:
        """Start a sum, abandoning any earlier one, and return the site's signature on its cohort.

        Args:
            keys: The cohort's keys, as the server relayed them.
            label: Names the sum. No two uploads that are unmasked may have the same one.
            peers: The pinned fingerprints, as in `SessionKey.require_peers`.
            min_sites: The smallest cohort.

        Raises:
            PolicyRefusalError: The cohort is too small, or a key is not a pinned peer's for this work.
        """
        if len(keys) < min_sites:
            raise _refuse(f"a sum must include at least {min_sites} sites")
        self._key.require_peers(keys, peers, Rule.SECURE_AGGREGATION)
        self._keys, self.cohort, self._self_seed = keys, tuple(sorted(keys)), os.urandom(32)
        members = [(site, keys[site].public_key, keys[site].records) for site in self.cohort]
        self._transcript = hashlib.sha256(
            json.dumps(["mask", self._context, label, members]).encode()
        ).digest()
        return self._identity.sign("cohort", self._transcript.hex())

    def mask(self, blocks: Iterable[NDArray[np.float64]], resolution: float) -> Iterator[bytes]:
        """Yield the blocks, rounded to multiples of `resolution` and masked. Sums must fit into int32."""
        own = self._identity.site
        added = [_Mask(self._self_seed), *(self._derive_mask(site) for site in self.cohort if site > own)]
        subtracted = [self._derive_mask(site) for site in self.cohort if site < own]
        for block in blocks:
            values = _wrap(np.rint(block.ravel() / resolution))
            for mask in added:
                values += mask.read(len(values))
            for mask in subtracted:
                values -= mask.read(len(values))
            yield values.tobytes()

    def reveal(self, signatures: Mapping[str, str]) -> str:
        """Return the seed of the self mask.

        Raises:
            PolicyRefusalError: Not exactly the sites of the cohort have signed this very sum.
        """
        if not self.cohort or signatures.keys() != self._keys.keys():
            raise _refuse("the survivors are not the sites for which the result was masked")
        for site, signature in signatures.items():
            if not self._keys[site].verify(signature, site, "cohort", self._transcript.hex()):
                raise _refuse(f"{site} has masked its result for another sum")
        return self._self_seed.hex()

    def _derive_mask(self, peer: str) -> "_Mask":
        return _Mask(self._key.derive_secret(self._keys[peer], self._transcript))


class UnmaskedSum:
    """The server's sequential reader of the sum of a cohort's uploads, given their self masks' seeds."""

    def __init__(self, uploads: Sequence[memoryview], seeds: Iterable[str]) -> None:
        self._uploads, self._position = uploads, 0
        self._masks = [_Mask(bytes.fromhex(seed)) for seed in seeds]

    def read(self, count: int, resolution: float) -> NDArray[np.float64]:
        """Return the next `count` sums."""
        total = np.zeros(count, dtype=np.uint32)
        for upload, mask in zip(self._uploads, self._masks, strict=True):
            total += np.frombuffer(upload, "<u4", count, self._position) - mask.read(count)
        self._position += count * VALUE_BYTES
        return total.view(np.int32).astype(np.float64) * resolution


def dither(
    blocks: Iterable[NDArray[np.float64]], resolution: float, secret: str
) -> Iterator[NDArray[np.float64]]:
    """Add triangular noise of up to one `resolution`, which is the same for the same `secret`.

    The mean and variance of the rounding error then do not depend on the values. Without it, a server that
    chooses their scale could use rounding as a threshold on each site's term.
    """
    stream = _Mask(hashlib.sha256(secret.encode()).digest())
    for block in blocks:
        first, second = stream.read(2 * block.size).reshape(2, *block.shape) / 2**32
        yield block + resolution * (first - second)


class _Mask:
    def __init__(self, seed: bytes) -> None:
        # Each seed gives one stream, so the nonce can be constant.
        self._stream = Cipher(algorithms.ChaCha20(seed, bytes(16)), mode=None).encryptor()

    def read(self, count: int) -> NDArray[np.uint32]:
        return np.frombuffer(self._stream.update(bytes(count * VALUE_BYTES)), "<u4")


def _wrap(integers: NDArray[np.float64]) -> NDArray[np.uint32]:
    """Reduce modulo 2³², which keeps a sum linear. Saturated values could be told apart in it."""
    # Huge floats end in zero bits, which would show their magnitude. They corrupt the sum in any case.
    is_huge = ~(np.abs(integers) < 2.0**44)
    values = np.where(is_huge, 0, integers).astype(np.int64).astype("<u4")
    values[is_huge] = np.frombuffer(os.urandom(VALUE_BYTES * int(is_huge.sum())), "<u4")
    return values


def _refuse(detail: str) -> PolicyRefusalError:
    return PolicyRefusalError(Rule.SECURE_AGGREGATION, detail)
