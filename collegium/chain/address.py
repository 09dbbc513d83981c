"""An endpoint's address. Providers put the key into its path, its query or its user part."""

import base64
import re
from urllib.parse import unquote

import httpx

_MIN_SECRET_LENGTH = 6
"""Shorter parts of a path or a query are words such as ``v3``."""


class EndpointUrl:
    """``url`` is None where the text is no http(s) address. Only ``host`` may be shown."""

    def __init__(self, text: str) -> None:
        try:
            url = httpx.URL(text.strip())
        except (httpx.InvalidURL, ValueError):
            url = httpx.URL()
        # An @ behind the host: a password with a slash in it, a part of which would pass for the host.
        is_usable = url.scheme in ("http", "https") and url.raw_host and b"@" not in url.raw_path
        self.url = url if is_usable else None
        self.host = url.netloc.decode() if is_usable else "a wrong address"
        login = base64.b64encode(f"{url.username}:{url.password}".encode()).decode() if url.userinfo else ""
        self.headers = {"Authorization": f"Basic {login}"} if login else {}
        parts = [
            each for each in re.split("[/?&=]", url.raw_path.decode()) if len(each) >= _MIN_SECRET_LENGTH
        ]
        secrets = {*parts, *map(unquote, parts), url.username, url.password, url.userinfo.decode(), login}
        self._secrets = sorted(filter(None, secrets), key=len, reverse=True)

    def redact(self, text: str) -> str:
        """What a provider said, which may repeat the key."""
        for secret in self._secrets:
            text = re.sub(re.escape(secret), "…", text, flags=re.IGNORECASE)
        return text
