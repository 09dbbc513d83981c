"""Queues requests for a concurrency slot, and drops them if the client disconnects while waiting.

Work that has started always runs to completion.
"""

import logging
from asyncio import CancelledError, Task, create_task, current_task, shield
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, contextmanager
from typing import Any, Protocol, TypeVar

from starlette.requests import ClientDisconnect
from starlette.types import Scope

from collegium.common.web.connections import CONNECTION
from collegium.common.web.errors import ApiError
from contracts.errors import ProtocolError

logger = logging.getLogger(__name__)

_DISCONNECTED = "collegium_waited_in_vain"
_running: set[Task[Any]] = set()
"""Strong references to running tasks, which the event loop holds only weakly."""

Result = TypeVar("Result")


class ClientConnection(Protocol):
    """The part of a client's connection that queued requests need."""

    is_closed: bool
    waiting: set[Task[Any]]
    """Tasks to cancel when the client disconnects."""


@contextmanager
def cancel_on_disconnect(scope: Scope) -> Iterator[None]:
    """Abort the enclosed wait if the client disconnects, so that abandoned requests do not pile up.

    Raises:
        ClientDisconnect: The client has disconnected.
    """
    connection: ClientConnection | None = scope.get("state", {}).get(CONNECTION)
    task = current_task()
    if connection is None or task is None:
        yield
        return
    if connection.is_closed:
        scope["state"][_DISCONNECTED] = True
        raise ClientDisconnect
    connection.waiting.add(task)
    try:
        yield
    except CancelledError:
        if connection.is_closed and task.uncancel() == 0:
            scope["state"][_DISCONNECTED] = True
            raise ClientDisconnect from None
        raise
    finally:
        connection.waiting.discard(task)


async def run_in_slot(
    scope: Scope, slot: AbstractAsyncContextManager[None], work: Callable[[], Awaitable[Result]]
) -> Result:
    """Wait for a concurrency slot, run `work` in it, and return its result.

    The slot is held until the work ends, even if the request times out. A retrying client could otherwise
    occupy more and more threads.

    Args:
        scope: The request's ASGI scope.
        slot: Context manager that acquires the slot.
        work: Creates the coroutine to run.

    Raises:
        ClientDisconnect: The client disconnected before the work started.
    """
    async with AsyncExitStack() as taking:
        with cancel_on_disconnect(scope):
            await taking.enter_async_context(slot)
        taken = taking.pop_all()

    async def do() -> Result:
        async with taken:
            return await work()

    task = create_task(do())
    _running.add(task)
    task.add_done_callback(_running.discard)
    try:
        return await shield(task)
    except CancelledError:
        task.add_done_callback(_log_error)
        raise


def _log_error(task: Task[Any]) -> None:
    """Log an unexpected error of work whose request has already timed out."""
    error = None if task.cancelled() else task.exception()
    if error is not None and not isinstance(error, (ApiError, ProtocolError, ClientDisconnect)):
        logger.error("unexpected error, after the request's deadline", exc_info=error)


def disconnected_while_queued(scope: Scope) -> bool:
    """Return whether the client disconnected before its request was handled."""
    return _DISCONNECTED in scope.get("state", {})
