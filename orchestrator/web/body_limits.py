"""Bounds of requests' bodies, which are read once the credential is good, and whole before they are parsed.

Artifacts have bounds of their own, kept while they stream (``uploads``).
"""

import anyio
from fastapi import Request

from orchestrator.common.errors import RequestTimeoutError, TooLargeError

BODY_LIMIT_BYTES = 1 << 20
ANONYMOUS_BODY_LIMIT_BYTES = 1 << 14
"""For who has no token yet: a signed statement has some hundred bytes."""
BODY_TIMEOUT_S = 20.0
MAX_VALUES = 10_000
"""In a body's JSON. Each that an operation does not know is an error of its own, which takes its time."""


async def read_body(request: Request, limit_bytes: int) -> bytes:
    """The whole body.

    Raises:
        TooLargeError: it has more bytes than that, or says that it has, or more values than anybody needs.
        RequestTimeoutError: it did not come in time.
        ClientDisconnect: the client is gone.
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
        raise RequestTimeoutError(f"the body did not come within {BODY_TIMEOUT_S:.0f} s") from error
    if body.count(b",") >= MAX_VALUES:
        raise TooLargeError(f"a body has at most {MAX_VALUES} values")
    return bytes(body)


def _too_large(limit_bytes: int) -> TooLargeError:
    return TooLargeError(f"a body has at most {limit_bytes} bytes here")
