"""Size limits for a request's URL and headers."""

from http import HTTPStatus

from starlette.types import ASGIApp, Receive, Scope, Send

from collegium.common.web.problems import problem_response

URL_LIMIT_BYTES = 1 << 13
MAX_PARAMETERS = 64
HEADERS_LIMIT_BYTES = 1 << 14
MAX_HEADERS = 100
HEADERS_TOO_LARGE = f"a request has at most {MAX_HEADERS} headers with {HEADERS_LIMIT_BYTES} bytes"


class HeaderLimitMiddleware:
    """Rejects oversized URLs and headers before the application parses them."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one request."""
        if scope["type"] == "http" and (refused := _refused(scope)) is not None:
            status, detail = refused
            response = problem_response(status, "head_too_large", detail, {"Connection": "close"})
            await response(scope, receive, send)
            return
        await self._app(scope, receive, send)


def _refused(scope: Scope) -> tuple[HTTPStatus, str] | None:
    """Return the status and message for a violated limit. Also strips backslashes from cookies."""
    query, headers = scope["query_string"], scope["headers"]
    if len(scope["path"]) + len(query) > URL_LIMIT_BYTES:
        return HTTPStatus.REQUEST_URI_TOO_LONG, f"a URL may have at most {URL_LIMIT_BYTES} bytes"
    if query.count(b"&") >= MAX_PARAMETERS:
        return HTTPStatus.REQUEST_URI_TOO_LONG, f"a URL may have at most {MAX_PARAMETERS} parameters"
    size_bytes = 0
    for place, (name, value) in enumerate(headers):
        size_bytes += len(name) + len(value)
        if name == b"cookie" and b"\\" in value:
            # Python's cookie unquoting takes quadratic time in the number of backslashes. Our cookies have
            # none.
            headers[place] = (name, value.replace(b"\\", b""))
    if size_bytes > HEADERS_LIMIT_BYTES or len(headers) > MAX_HEADERS:
        return HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, HEADERS_TOO_LARGE
    return None
