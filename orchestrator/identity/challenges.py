"""Sign-in challenges. Only used ones are stored, so unauthenticated clients can request any number.

A nonce encodes the subject, the expiry, random bytes and an HMAC, in base 36.
"""

import hmac
import secrets
from dataclasses import dataclass
from functools import cached_property
from typing import Literal

from sqlalchemy import select

from collegium.common.web.errors import UnauthenticatedError
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.identity.sessions import find_session, store_session
from orchestrator.identity.tables import ChallengeKeyRow
from orchestrator.web.access.principal import Principal

CHALLENGE_S = 300
_SUBJECT_BYTES, _TIME_BYTES, _RANDOM_BYTES, _MAC_BYTES = 20, 5, 4, 12
_PAYLOAD_BYTES = _SUBJECT_BYTES + _TIME_BYTES + _RANDOM_BYTES
_DIGITS = "0123456789abcdefghijklmnopqrstuvwxyz"
_LENGTH = 64
"""Base-36 digits needed for 41 bytes."""


@dataclass(frozen=True)
class Challenge:
    """A nonce, the node's address or user's id that it was issued for, and its expiry."""

    nonce: str
    subject: int
    expires_unix_s: int


@dataclass(frozen=True)
class Challenges:
    """Issues and checks single-use challenges. Those of one `purpose` are invalid for the other."""

    database: Database
    clock: WallClock
    purpose: Literal["node", "passkey"]

    def issue(self, subject: int) -> Challenge:
        """Return a random challenge that is valid for five minutes."""
        expires_unix_s = self.clock.now_unix_s() + CHALLENGE_S
        fields = subject.to_bytes(_SUBJECT_BYTES) + expires_unix_s.to_bytes(_TIME_BYTES)
        return Challenge(self._encode(fields + secrets.token_bytes(_RANDOM_BYTES)), subject, expires_unix_s)

    def read(self, nonce: str) -> Challenge | None:
        """Return the challenge of a nonce, or None if this hub did not issue it or it has expired."""
        if len(nonce) != _LENGTH or not set(nonce).issubset(_DIGITS):
            return None
        payload = int(nonce, len(_DIGITS)).to_bytes(_LENGTH)[-_PAYLOAD_BYTES - _MAC_BYTES : -_MAC_BYTES]
        expires_unix_s = int.from_bytes(payload[_SUBJECT_BYTES:-_RANDOM_BYTES])
        # Comparing whole nonces checks the MAC, and also that a used one is not merely spelt differently.
        if not hmac.compare_digest(nonce, self._encode(payload)) or self.clock.now_unix_s() >= expires_unix_s:
            return None
        return Challenge(nonce, int.from_bytes(payload[:_SUBJECT_BYTES]), expires_unix_s)

    def consume(self, unit: UnitOfWork, challenge: Challenge, holder: Principal) -> None:
        """Mark a challenge as used by `holder`, or raise `UnauthenticatedError` if it already is."""
        if find_session(unit, "challenge", challenge.nonce) is not None:
            code = "bad_passkey" if self.purpose == "passkey" else None
            raise UnauthenticatedError("this challenge was used already", code=code)
        now_unix_s = self.clock.now_unix_s()
        user = Principal(holder.name, holder.role, max(challenge.expires_unix_s, now_unix_s + CHALLENGE_S))
        store_session(unit, "challenge", challenge.nonce, user, now_unix_s)

    def _encode(self, payload: bytes) -> str:
        number, digits = int.from_bytes(payload + hmac.digest(self._key, payload, "sha256")[:_MAC_BYTES]), ""
        while number:
            number, digit = divmod(number, len(_DIGITS))
            digits = _DIGITS[digit] + digits
        return digits.rjust(_LENGTH, "0")

    @cached_property
    def _key(self) -> bytes:
        """The HMAC key, which all API processes share. It is created on first use."""
        with self.database.write() as unit:
            kept = unit.scalar(select(ChallengeKeyRow)) or ChallengeKeyRow(key=secrets.token_hex(32))
            unit.add(kept)
            return f"{self.purpose}:{kept.key}".encode()
