"""The keys with which hospitals authenticate each other, for secure aggregation and in a swarm.

A site signs a short-lived X25519 key (RFC 7748) with the key of its certificate, and the server relays it.
Each policy pins the peers' fingerprints, because the network, against which this protects, is their CA.
"""

import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Self

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import padding
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey, RSAPublicKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from pydantic import BaseModel, ConfigDict, Field

from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule

Hex = Annotated[str, Field(pattern=r"^([0-9a-f]{2})+$", max_length=4096)]
Hex32 = Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]

_PROTOCOL = "collegium.peers/1"
_PSS = padding.PSS(padding.MGF1(SHA256()), padding.PSS.DIGEST_LENGTH)


class SignedKey(BaseModel):
    """A site's X25519 key for one result or job, and its weight, signed by the key of its certificate."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    public_key: Hex32
    records: Annotated[int, Field(ge=0, le=2**53)]
    identity: Hex
    """The certificate's public key, in DER."""
    signature: Hex

    @property
    def fingerprint(self) -> str:
        """The value by which a policy pins the key's owner."""
        return hashlib.sha256(bytes.fromhex(self.identity)).hexdigest()

    def verify(self, signature: str, *fields: object) -> bool:
        """Return whether the key's owner signed these JSON values, the first of which is its name."""
        try:
            match serialization.load_der_public_key(bytes.fromhex(self.identity)):
                case RSAPublicKey() as rsa:
                    rsa.verify(bytes.fromhex(signature), _serialize(*fields), _PSS, SHA256())
                case Ed25519PublicKey() as simulated:
                    simulated.verify(bytes.fromhex(signature), _serialize(*fields))
                case _:
                    return False
        except (InvalidSignature, UnsupportedAlgorithm, ValueError):
            return False
        return True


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


class SessionKey:
    """A site's new X25519 key, which is never stored.

    Args:
        identity: Signs the public key.
        context: Describes the work. Sites accept each other's keys only if this is the same.
        records: For secure aggregation, the count from which the site's weight follows.

    Attributes:
        site: The owner's name.
        signed: The message that the server relays to the other sites.
    """

    def __init__(self, identity: Identity, context: str, records: int = 0) -> None:
        self.site, self._context, self._key = identity.site, context, X25519PrivateKey.generate()
        public_key = self._key.public_key().public_bytes_raw().hex()
        self.signed = SignedKey(
            public_key=public_key,
            records=records,
            identity=identity.public_der.hex(),
            signature=identity.sign("key", context, public_key, records),
        )

    def require_peers(
        self, keys: Mapping[str, SignedKey], peers: Mapping[str, str] | None, rule: Rule
    ) -> None:
        """Check the keys that the server relayed against the pinned fingerprints in `peers`.

        None accepts anybody's key. The caller must then protect its result from unknown peers.

        Raises:
            PolicyRefusalError: Under `rule`, if this key is missing, or one is not a peer's for this work.
        """
        if keys.get(self.site) != self.signed:
            raise PolicyRefusalError(rule, "the relayed keys do not include this site's")
        for site, key in keys.items():
            if peers is not None and key.fingerprint != peers.get(site):
                raise PolicyRefusalError(rule, f"the certificate of {site} is not among the policy's peers")
            if not key.verify(key.signature, site, "key", self._context, key.public_key, key.records):
                raise PolicyRefusalError(
                    rule, f"the key of {site} is forged, or that site got other work or adapters"
                )

    def derive_secret(self, peer: SignedKey, purpose: bytes, salt: bytes | None = None) -> bytes:
        """Return 32 bytes that only this site and the peer can compute (HKDF, RFC 5869)."""
        shared = self._key.exchange(X25519PublicKey.from_public_bytes(bytes.fromhex(peer.public_key)))
        return HKDF(SHA256(), 32, salt, purpose).derive(shared)


def _serialize(*fields: object) -> bytes:
    # The prefix keeps a signature from being valid in TLS, which uses the same key.
    return json.dumps([_PROTOCOL, *fields]).encode()
