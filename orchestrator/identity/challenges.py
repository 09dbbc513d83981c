"""Stateless sign-in challenges, so that unauthenticated clients can request any number of them.

A nonce encodes the node's address, the expiry, random bytes and an HMAC, in base 36.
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
"""Base-36 digits needed for 41 bytes."""


@dataclass(frozen=True)
class Challenge:
    """The node that a nonce was issued for, and its expiry."""

    node: str
    expires_unix_s: int


def load_challenge_key(database: Database) -> str:
    """Return the HMAC key for sign-in challenges, which all API processes share. Creates it on first use."""
    with database.write() as unit:
        kept = unit.scalar(select(ChallengeKeyRow)) or ChallengeKeyRow(key=secrets.token_hex(32))
        unit.add(kept)
        return kept.key


def new_nonce(key: str, challenge: Challenge) -> str:
    """Return a random sign-in nonce that encodes a node's address and an expiry, with a MAC under `key`."""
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
    """Return the node address and expiry in a sign-in nonce, or None if it was not created with `key`.

    Does not check the expiry.
    """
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
