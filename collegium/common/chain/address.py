"""Parsing and redaction of endpoint URLs, which often hold an API key in path, query or user info."""

import base64
import re
from urllib.parse import unquote

import httpx

_MIN_SECRET_LENGTH = 6
"""Shorter parts of a path or query, such as ``v3``, are not treated as secrets."""


class EndpointUrl:
    """A URL that may contain credentials.

    Attributes:
        url: The parsed URL, or None if the text is not a valid http(s) URL. Never log it.
        host: Host and port, the only part that is safe to show.
        headers: The basic-auth header for the URL's user info, if it has any.
    """

    def __init__(self, text: str) -> None:
        try:
            url = httpx.URL(text.strip())
        except (httpx.InvalidURL, ValueError):
            url = httpx.URL()
        # An @ after the host means a password with a slash in it, and part of it would be shown as the host.
        is_usable = url.scheme in ("http", "https") and url.raw_host and b"@" not in url.raw_path
        self.url = url if is_usable else None
        self.host = url.netloc.decode() if is_usable else "an invalid URL"
        login = base64.b64encode(f"{url.username}:{url.password}".encode()).decode() if url.userinfo else ""
        self.headers = {"Authorization": f"Basic {login}"} if login else {}
        parts = [
            each for each in re.split("[/?&=]", url.raw_path.decode()) if len(each) >= _MIN_SECRET_LENGTH
        ]
        secrets = {*parts, *map(unquote, parts), url.username, url.password, url.userinfo.decode(), login}
        self._secrets = sorted(filter(None, secrets), key=len, reverse=True)

    def redact(self, text: str) -> str:
        """Replace the URL's secret parts in ``text``, such as an error message that repeats the key."""
        for secret in self._secrets:
            text = re.sub(re.escape(secret), "…", text, flags=re.IGNORECASE)
        return text
