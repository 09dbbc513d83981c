"""Requests that only wait, for a place or for time to pass, as long as somebody is there to be answered.

What has begun is not ended: a thread goes on, whoever waits for it.
"""

import logging
from asyncio import CancelledError, Task, create_task, current_task, shield
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, contextmanager
from typing import Any, Protocol, TypeVar

from starlette.requests import ClientDisconnect
from starlette.types import Scope

from contracts.errors import ProtocolError
from orchestrator.common.errors import OrchestratorError

logger = logging.getLogger(__name__)

CONNECTION = "collegium_connection"
"""Where a request's state names its ``ClientConnection``; other servers than ours name none."""
_DISCONNECTED = "collegium_waited_in_vain"
_running: set[Task[Any]] = set()
"""Held here, because the event loop alone would let go of a task that nobody waits for any more."""

Result = TypeVar("Result")


class ClientConnection(Protocol):
    """A connection to a client."""

    is_closed: bool
    waiting: set[Task[Any]]
    """Cancelled when the client leaves."""


@contextmanager
def cancel_on_disconnect(scope: Scope) -> Iterator[None]:
    """A block in which nothing is done for a request: it ends when the client has left.

    Else whoever sends a request and leaves would have it kept for as long as it may wait, and the next one.

    Raises:
        ClientDisconnect: nobody is there to be answered.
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
    """What ``work`` gives, in a place that the request waits for, and that is kept to the work's end.

    The deadline of a request ends the waiting for it and not the work: whoever asked again and again would
    otherwise have more and more threads at work.

    Raises:
        ClientDisconnect: as ``cancel_on_disconnect``; not once the work has begun.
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
    """Tell the log what went wrong when nobody waited any more; a refusal is nothing wrong."""
    error = None if task.cancelled() else task.exception()
    if error is not None and not isinstance(error, (OrchestratorError, ProtocolError, ClientDisconnect)):
        logger.error("unexpected error, after the request's deadline", exc_info=error)


def disconnected_while_queued(scope: Scope) -> bool:
    """Whether the client left before anything was done for it: it was refused nothing."""
    return _DISCONNECTED in scope.get("state", {})
