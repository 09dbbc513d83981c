"""``Idempotency-Key``: a POST that is sent again with the same key is answered again, not done again.

The key belongs to the caller and the operation. Answers that the request itself decided are kept for a day;
those that came of circumstances (no token, not in time, the hub is broken) free the key. An answer that says
``Cache-Control: no-store`` holds a secret: it is given once. What a request began is finished (``waiting``),
and its answer kept, also when the client was told before that it takes too long.
"""

import re
from collections.abc import Awaitable, Callable

from fastapi import Request, Response
from fastapi.concurrency import run_in_threadpool

from orchestrator.common.errors import UnprocessableError
from orchestrator.web.idempotency.service import IdempotencyService
from orchestrator.web.problems import as_problem

KEY_HEADER = "Idempotency-Key"
REPLAYED_HEADER = "Idempotency-Replayed"
KEY_PATTERN = r"[\x21-\x7e]{1,200}"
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
    """What ``handle`` answers, or what it answered before to the same request with the same key."""
    key = request.headers.get(KEY_HEADER)
    if request.method != "POST" or key is None:
        return await handle(request)
    if not re.fullmatch(KEY_PATTERN, key):
        raise UnprocessableError(
            f"{KEY_HEADER} has 1 to 200 visible ASCII characters", code="invalid_idempotency_key"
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
    """A dependency of operations whose answer holds a secret: nobody keeps it."""
    response.headers["Cache-Control"] = _NO_STORE


async def _respond(request: Request, handle: Callable[[Request], Awaitable[Response]]) -> Response:
    """The answer, also where it is a refusal."""
    try:
        return await handle(request)
    except Exception as error:
        problem = as_problem(error)
        if problem is None:
            raise
        return problem
