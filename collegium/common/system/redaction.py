"""Redaction of credentials in log lines and error messages."""

import re

REDACTED = "[redacted]"
_SECRETS = re.compile(
    # API tokens, bearer credentials, and the user:password part of URLs.
    r"collegium_[A-Za-z0-9_\-]{20,}"
    r"|(?i:(?<=bearer ))[A-Za-z0-9._~+/=\-]{8,}"
    r"|(?<=://)[^/\s:@\"]*:[^/\s@\"]+(?=@)"
)


def redact_secrets(text: str) -> str:
    """Replace everything in `text` that looks like a credential with `[redacted]`."""
    return _SECRETS.sub(REDACTED, text)
