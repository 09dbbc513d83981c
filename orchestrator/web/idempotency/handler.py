"""Replays the stored response when a POST is repeated with the same `Idempotency-Key`.

Keys are scoped to the caller and operation. Successes and deterministic errors are stored for a day;
transient errors release the key. A response with `Cache-Control: no-store` holds a secret, and its body is
never stored. A request that timed out still finishes, and its response is stored.
"""

import re
from collections.abc import Awaitable, Callable

from fastapi import Request, Response
from fastapi.concurrency import run_in_threadpool

from collegium.common.web.errors import UnprocessableError
from collegium.common.web.headers import IDEMPOTENCY_KEY_HEADER, IDEMPOTENCY_KEY_PATTERN
from collegium.common.web.problems import to_problem_response
from orchestrator.web.idempotency.service import IdempotencyService

REPLAYED_HEADER = "Idempotency-Replayed"
_NO_STORE = "no-store"
_KEPT_HEADERS = ("content-type", "location", "etag")
_DECIDED = frozenset({404, 409, 410, 412, 422})


async def handle_idempotently(
    request: Request,
    service: IdempotencyService,
    owner: str,
    operation: str,
    handle: Callable[[Request], Awaitable[Response]],
) -> Response:
    """Run a handler, or replay its earlier response to the same request and key.

    Successes and the statuses 404, 409, 410, 412 and 422 are stored for replay. After any other outcome the
    key can be used again.

    Args:
        request: The request; only a POST with an `Idempotency-Key` is treated specially.
        service: Stores keys and responses.
        owner: Identifies the caller's credential.
        operation: The operation id.
        handle: The route's handler.

    Raises:
        UnprocessableError: The key is malformed, or was used for a different request.
        ConflictError: The first request is still running, or its response held a secret.
        TooManyRequestsError: The account has too many stored keys.
    """
    key = request.headers.get(IDEMPOTENCY_KEY_HEADER)
    if request.method != "POST" or key is None:
        return await handle(request)
    if not re.fullmatch(IDEMPOTENCY_KEY_PATTERN, key):
        raise UnprocessableError(
            f"{IDEMPOTENCY_KEY_HEADER} has 1 to 200 visible ASCII characters", code="invalid_idempotency_key"
        )
    content = f"{request.url.path}?{request.url.query}\n".encode() + await request.body()
    found = await run_in_threadpool(service.begin, owner=owner, operation=operation, key=key, request=content)
    if found.status is not None:
        return Response(found.body, found.status, {**found.headers, REPLAYED_HEADER: "true"})
    try:
        response = await _respond(request, handle)
    except Exception:
        await run_in_threadpool(service.release, found)
        raise
    if response.status_code < 300 or response.status_code in _DECIDED:
        headers = {name: response.headers[name] for name in _KEPT_HEADERS if name in response.headers}
        body = None if _NO_STORE in response.headers.get("cache-control", "") else bytes(response.body)
        await run_in_threadpool(service.finish, found, response.status_code, headers, body)
    else:
        await run_in_threadpool(service.release, found)
    return response


def mark_no_store(response: Response) -> None:
    """FastAPI dependency for responses that contain a secret, and must be neither cached nor replayed."""
    response.headers["Cache-Control"] = _NO_STORE


async def _respond(request: Request, handle: Callable[[Request], Awaitable[Response]]) -> Response:
    """Run the handler, converting known errors into problem responses."""
    try:
        return await handle(request)
    except Exception as error:
        problem = to_problem_response(error)
        if problem is None:
            raise
        return problem
