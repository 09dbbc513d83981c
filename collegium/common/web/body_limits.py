"""Size and time limits for request bodies. Artifact uploads have their own, in `artifacts.uploads`."""

import anyio
from fastapi import Request

from collegium.common.web.errors import RequestTimeoutError, TooLargeError

BODY_LIMIT_BYTES = 1 << 20
ANONYMOUS_BODY_LIMIT_BYTES = 1 << 14
"""For unauthenticated clients. A signed statement takes a few hundred bytes."""
BODY_TIMEOUT_S = 20.0
MAX_VALUES = 10_000
"""Maximum number of JSON values. Each unknown field costs time as a separate validation error."""
LARGE_BODY_LIMIT_BYTES, LARGE_MAX_VALUES = 4 << 20, 250_000
"""For status reports, and validation reports with 300 hospitals and subgroups that use all risk bins."""
LIST_BODY_LIMIT_BYTES, LIST_MAX_VALUES = 32 << 20, 500_000
"""For a hospital's lists of patients or records."""


async def read_body(request: Request, limit_bytes: int, max_values: int = MAX_VALUES) -> bytes:
    """Read a complete request body of at most `limit_bytes`.

    Raises:
        TooLargeError: The body has too many bytes, or `max_values` commas (a cheap count of JSON values).
        RequestTimeoutError: It did not arrive in time.
        ClientDisconnect: The client disconnected.
    """
    length = request.headers.get("Content-Length", "")
    if length.isdecimal() and int(length[:20]) > limit_bytes:
        raise _too_large(limit_bytes)
    body = bytearray()
    try:
        with anyio.fail_after(BODY_TIMEOUT_S):
            async for chunk in request.stream():
                body += chunk
                if len(body) > limit_bytes:
                    raise _too_large(limit_bytes)
    except TimeoutError as error:
        raise RequestTimeoutError(f"the body did not arrive within {BODY_TIMEOUT_S:.0f} s") from error
    if body.count(b",") >= max_values:
        raise TooLargeError(f"a body has at most {max_values} values")
    return bytes(body)


def _too_large(limit_bytes: int) -> TooLargeError:
    return TooLargeError(f"a body has at most {limit_bytes} bytes here")
