"""Challenges that nobody keeps: all that the hub has to know again is in the nonce, under the hub's own mark.

So strangers can ask for as many as they like, and none is in another's way. A nonce is the node, the second
at which it ends, some random bits and the mark, written with the letters and digits that a nonce may have.
"""

import hmac
import secrets
from dataclasses import dataclass

from eth_utils.address import to_checksum_address
from sqlalchemy import select

from orchestrator.database import Database
from orchestrator.identity.tables import ChallengeKeyRow

_ADDRESS_BYTES, _TIME_BYTES, _RANDOM_BYTES, _MAC_BYTES = 20, 5, 4, 12
_PAYLOAD_BYTES = _ADDRESS_BYTES + _TIME_BYTES + _RANDOM_BYTES
_DIGITS = "0123456789abcdefghijklmnopqrstuvwxyz"
_LENGTH = 64
"""What 41 bytes need at most, with 36 digits."""


@dataclass(frozen=True)
class Challenge:
    """For whom a nonce was made, and when it ends."""

    node: str
    expires_unix_s: int


def challenge_key(database: Database) -> str:
    """The same for all processes and after a restart. Raises DatabaseUnavailableError."""
    with database.write() as unit:
        kept = unit.scalar(select(ChallengeKeyRow)) or ChallengeKeyRow(key=secrets.token_hex(32))
        unit.add(kept)
        return kept.key


def new_nonce(key: str, challenge: Challenge) -> str:
    """A nonce that ``read_nonce`` knows again."""
    payload = (
        bytes.fromhex(challenge.node[2:])
        + challenge.expires_unix_s.to_bytes(_TIME_BYTES, "big")
        + secrets.token_bytes(_RANDOM_BYTES)
    )
    number, digits = int.from_bytes(payload + _compute_mac(key, payload), "big"), ""
    while number:
        number, digit = divmod(number, len(_DIGITS))
        digits = _DIGITS[digit] + digits
    return digits.rjust(_LENGTH, "0")


def read_nonce(key: str, nonce: str) -> Challenge | None:
    """What a nonce is for; None for one that was not made with the key."""
    number = int(nonce, len(_DIGITS))
    if len(nonce) != _LENGTH or number.bit_length() > 8 * (_PAYLOAD_BYTES + _MAC_BYTES):
        return None
    whole = number.to_bytes(_PAYLOAD_BYTES + _MAC_BYTES, "big")
    payload, mac = whole[:_PAYLOAD_BYTES], whole[_PAYLOAD_BYTES:]
    if not hmac.compare_digest(mac, _compute_mac(key, payload)) or nonce != nonce.lower():
        return None
    expiry = payload[_ADDRESS_BYTES : _ADDRESS_BYTES + _TIME_BYTES]
    return Challenge(to_checksum_address(payload[:_ADDRESS_BYTES]), int.from_bytes(expiry, "big"))


def _compute_mac(key: str, payload: bytes) -> bytes:
    return hmac.digest(key.encode(), payload, "sha256")[:_MAC_BYTES]
