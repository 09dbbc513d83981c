"""Secrets of API tokens: 256 random bits, shown once and stored as SHA-256. They need no slow hash."""

import hashlib
import secrets

from collegium.common.web.errors import NotAllowedError

_PREFIX = "collegium_"
_SECRET_BYTES = 32


def generate_secret() -> str:
    """Return a new token's secret, which is safe in a URL."""
    return _PREFIX + secrets.token_urlsafe(_SECRET_BYTES)


def hash_secret(secret: str) -> str:
    """Return the hexadecimal hash by which a token is stored and looked up."""
    return hashlib.sha256(secret.encode(errors="replace")).hexdigest()


def require_within_lifetime(expires_unix_s: int, issuer_expires_unix_s: int) -> None:
    """Raise `NotAllowedError` if a token would outlive the credential that creates it."""
    if expires_unix_s > issuer_expires_unix_s:
        raise NotAllowedError("only a new read-only token may expire later than your own")
