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
from dataclasses import dataclass
from typing import Annotated, Self

import numpy as np
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import padding
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey, RSAPublicKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from numpy.typing import NDArray
from pydantic import BaseModel, ConfigDict, Field

from tier_local.errors import PolicyRefusalError
from tier_local.rules import Rule

VALUE_BYTES = 4
Hex = Annotated[str, Field(pattern=r"^([0-9a-f]{2})+$", max_length=4096)]
Hex32 = Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]

_PROTOCOL = "collegium.masking/1"
_PSS = padding.PSS(padding.MGF1(SHA256()), padding.PSS.DIGEST_LENGTH)


class SignedKey(BaseModel):
    """A site's X25519 key for one result, and its weight, signed by the key of its certificate."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    public_key: Hex32
    records: Annotated[int, Field(ge=0, le=2**53)]
    identity: Hex
    """The certificate's public key, in DER."""
    signature: Hex


@dataclass(frozen=True)
class Identity:
    """A site's name, and the private key of its certificate."""

    site: str
    key: RSAPrivateKey | Ed25519PrivateKey

    @classmethod
    def from_pem(cls, site: str, pem: bytes) -> Self:
        """Load the RSA key of a startup kit. Raises `ValueError` for anything else."""
        # The site generated this key itself, and validating it takes longer than masking an update.
        key = serialization.load_pem_private_key(pem, None, unsafe_skip_rsa_key_validation=True)
        if not isinstance(key, RSAPrivateKey):
            raise ValueError("not an RSA key")
        return cls(site, key)

    @classmethod
    def for_simulation(cls, site: str) -> Self:
        """Derive a key from the site's name, which protects nothing."""
        return cls(site, Ed25519PrivateKey.from_private_bytes(hashlib.sha256(site.encode()).digest()))

    @property
    def public_der(self) -> bytes:
        """The public key, as the certificate holds it."""
        encoding, layout = serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
        return self.key.public_key().public_bytes(encoding, layout)

    @property
    def fingerprint(self) -> str:
        """The value by which a policy pins this site."""
        return hashlib.sha256(self.public_der).hexdigest()

    def sign(self, *fields: object) -> str:
        """Sign JSON values together with the site's name."""
        message = _serialize(self.site, *fields)
        if isinstance(self.key, RSAPrivateKey):
            return self.key.sign(message, _PSS, SHA256()).hex()
        return self.key.sign(message).hex()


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
        self._identity, self._context, self._key = identity, context, X25519PrivateKey.generate()
        public_key = self._key.public_key().public_bytes_raw().hex()
        self.signed_key = SignedKey(
            public_key=public_key,
            records=records,
            identity=identity.public_der.hex(),
            signature=identity.sign("key", context, public_key, records),
        )
        self.cohort: tuple[str, ...] = ()
        self._keys: Mapping[str, SignedKey] = {}
        self._transcript = self._self_seed = b""

    def join(
        self, keys: Mapping[str, SignedKey], label: str, peers: Mapping[str, str], min_sites: int
    ) -> str:
        """Start a sum, abandoning any earlier one, and return the site's signature on its cohort.

        Args:
            keys: The cohort's keys, as the server relayed them.
            label: Must determine the values to be masked, so that no mask ever hides two different ones.
            peers: The pinned fingerprints.
            min_sites: The smallest cohort.

        Raises:
            PolicyRefusalError: The cohort is too small, or a key is not a pinned peer's for this work.
        """
        if len(keys) < min_sites or keys.get(self._identity.site) != self.signed_key:
            raise _refuse(f"a sum must include this site's key, and at least {min_sites} sites")
        for site, key in keys.items():
            if hashlib.sha256(bytes.fromhex(key.identity)).hexdigest() != peers.get(site):
                raise _refuse(f"the certificate of {site} is not pinned in secure_aggregation.peers")
            if not _verify(key, key.signature, site, "key", self._context, key.public_key, key.records):
                raise _refuse(f"the key of {site} is forged, or that site got other work or adapters")
        self._keys, self.cohort, self._self_seed = keys, tuple(sorted(keys)), os.urandom(32)
        members = [(site, keys[site].public_key, keys[site].records) for site in self.cohort]
        self._transcript = hashlib.sha256(_serialize(self._context, label, members)).digest()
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
            if not _verify(self._keys[site], signature, site, "cohort", self._transcript.hex()):
                raise _refuse(f"{site} has masked its result for another sum")
        return self._self_seed.hex()

    def _derive_mask(self, peer: str) -> "_Mask":
        public_key = X25519PublicKey.from_public_bytes(bytes.fromhex(self._keys[peer].public_key))
        return _Mask(HKDF(SHA256(), 32, None, self._transcript).derive(self._key.exchange(public_key)))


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


def _serialize(*fields: object) -> bytes:
    # The prefix keeps a signature from being valid in TLS, which uses the same key.
    return json.dumps([_PROTOCOL, *fields]).encode()


def _verify(key: SignedKey, signature: str, *fields: object) -> bool:
    try:
        match serialization.load_der_public_key(bytes.fromhex(key.identity)):
            case RSAPublicKey() as rsa:
                rsa.verify(bytes.fromhex(signature), _serialize(*fields), _PSS, SHA256())
            case Ed25519PublicKey() as simulated:
                simulated.verify(bytes.fromhex(signature), _serialize(*fields))
            case _:
                return False
    except (InvalidSignature, UnsupportedAlgorithm, ValueError):
        return False
    return True


def _refuse(detail: str) -> PolicyRefusalError:
    return PolicyRefusalError(Rule.SECURE_AGGREGATION, detail)
