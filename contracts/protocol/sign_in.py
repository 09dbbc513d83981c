"""Sign-In with Ethereum (EIP-4361) for nodes: authenticates a node's signing key to a hub.

The node builds the message itself, from the URL that it connected to and the deployment that it trusts. It
takes only the nonce and the timestamps from the hub's challenge, so a hub cannot obtain a signature that
another hub would accept. Contract wallets (ERC-1271) can sign in by accepting the message's digest.
"""

import re
from dataclasses import dataclass
from datetime import UTC, datetime
from urllib.parse import urlsplit

from contracts.errors import InvalidMessageError
from contracts.protocol.signatures import personal_digest, sign

MAX_CHALLENGE_S = 600
_NONCE = re.compile(r"[A-Za-z0-9]{16,64}")


@dataclass(frozen=True)
class SignIn:
    """An EIP-4361 sign-in message.

    Attributes:
        url: The hub's URL.
        node: The address of the node that signs in.
        signer: The address of its signing key.
        chain_id: The consortium's chain.
        registry: The address of the registry contract.
        nonce: The hub's challenge: 16 to 64 letters and digits.
        issued_unix_s: Start of the validity period.
        expires_unix_s: Its end, at most ``MAX_CHALLENGE_S`` later.
    """

    url: str
    node: str
    signer: str
    chain_id: int
    registry: str
    nonce: str
    issued_unix_s: int
    expires_unix_s: int

    def __post_init__(self) -> None:
        if _NONCE.fullmatch(self.nonce) is None:
            raise InvalidMessageError("a sign-in nonce must have 16 to 64 letters and digits")
        if not 0 < self.expires_unix_s - self.issued_unix_s <= MAX_CHALLENGE_S:
            raise InvalidMessageError(f"a sign-in must expire after it is issued, within {MAX_CHALLENGE_S} s")

    @property
    def domain(self) -> str:
        """The hub's host, with the port if the URL has one."""
        return parse_domain(self.url)

    @property
    def text(self) -> str:
        """The human-readable message that is signed."""
        return (
            f"{self.domain} wants you to sign in with your Ethereum account:\n"
            f"{self.signer}\n\n"
            f"Operate the node {self.node} of the Collegium registry {self.registry}.\n\n"
            f"URI: {parse_origin(self.url)}\n"
            "Version: 1\n"
            f"Chain ID: {self.chain_id}\n"
            f"Nonce: {self.nonce}\n"
            f"Issued At: {_time(self.issued_unix_s)}\n"
            f"Expiration Time: {_time(self.expires_unix_s)}"
        )

    def sign(self, private_key: str) -> str:
        """Sign the message and return the 65-byte signature as ``0x`` hex."""
        return sign(self.digest, private_key)

    @property
    def digest(self) -> bytes:
        """The EIP-191 hash of the sign-in message, which a key signs or a contract wallet validates."""
        return personal_digest(self.text)


def parse_domain(url: str) -> str:
    """Return a URL's host and port, in lowercase."""
    return urlsplit(url).netloc.rpartition("@")[2].lower()


def parse_origin(url: str) -> str:
    """Return a URL's origin: scheme, host and port, in lowercase."""
    return f"{urlsplit(url).scheme.lower()}://{parse_domain(url)}"


def _time(unix_s: int) -> str:
    return datetime.fromtimestamp(unix_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
