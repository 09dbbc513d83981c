"""Headers of every answer: those for security, unless its route has its own, and a correlation id.

The id is the caller's, if that is a harmless one. It stands in the request's errors, intents and log lines.
"""

import re

from starlette.datastructures import Headers, MutableHeaders
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from orchestrator.common.correlation import MAX_ID_LENGTH, new_correlation_id, set_correlation_id

DEFAULT_HEADERS = {
    # For what is no page: nothing may be loaded by it, and nothing may frame it. Pages have their own policy.
    "Content-Security-Policy": "default-src 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    # Not no-referrer: browsers then send `Origin: null` with forms, which the origin check has to refuse.
    "Referrer-Policy": "same-origin",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cache-Control": "no-store",
}
_STRICT_TRANSPORT = "max-age=31536000; includeSubDomains"

CORRELATION_HEADER = "X-Correlation-Id"
_ACCEPTED = re.compile(rf"[A-Za-z0-9\-]{{1,{MAX_ID_LENGTH}}}")


class HeadersMiddleware:
    """Adds what is missing; over https also that browsers come back by https only."""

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
