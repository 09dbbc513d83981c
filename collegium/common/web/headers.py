"""Middleware that adds security headers and a correlation id to every response.

A well-formed `X-Correlation-Id` from the client is reused. The id appears in errors, logs and outbox entries.
"""

import re

from starlette.datastructures import Headers, MutableHeaders
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from collegium.common.web.correlation import MAX_ID_LENGTH, new_correlation_id, set_correlation_id

DEFAULT_HEADERS = {
    # API responses may not load anything or be framed. Dashboard pages set their own policy.
    "Content-Security-Policy": "default-src 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    # Not no-referrer: browsers then send `Origin: null` with forms, which the origin check has to refuse.
    "Referrer-Policy": "same-origin",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cache-Control": "no-store",
}
_STRICT_TRANSPORT = "max-age=31536000; includeSubDomains"

IDEMPOTENCY_KEY_HEADER = "Idempotency-Key"
IDEMPOTENCY_KEY_PATTERN = r"[\x21-\x7e]{1,200}"
CORRELATION_HEADER = "X-Correlation-Id"
_ACCEPTED = re.compile(rf"[A-Za-z0-9\-]{{1,{MAX_ID_LENGTH}}}")


class HeadersMiddleware:
    """Adds the default headers that a route has not set itself, and HSTS if `is_https`."""

    def __init__(self, app: ASGIApp, is_https: bool) -> None:
        self._app = app
        self._headers = DEFAULT_HEADERS | (
            {"Strict-Transport-Security": _STRICT_TRANSPORT} if is_https else {}
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one request."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        given = Headers(scope=scope).get(CORRELATION_HEADER, "")
        identifier = given if _ACCEPTED.fullmatch(given) else new_correlation_id()
        set_correlation_id(identifier)

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                headers[CORRELATION_HEADER] = identifier
                for name, value in self._headers.items():
                    headers.setdefault(name, value)
            await send(message)

        await self._app(scope, receive, send_with_headers)
