"""Long polling for the sites' task requests, in a standing job's server process.

Wraps: `ServerCommandAgent.execute_command` and `WFCommServer._schedule_task`.

Why: an NVFlare site asks for a task at a fixed interval, which either delays every inner round or keeps an
idle federation busy. Here the server holds back its "try again" response until it has a new task.

Tests: `tests/unit/tier_local/nvflare/patches/test_long_polling.py`.
"""

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from nvflare.apis.fl_constant import ServerCommandKey, ServerCommandNames
from nvflare.apis.impl.wf_comm_server import WFCommServer
from nvflare.apis.shareable import Shareable
from nvflare.fuel.f3.cellnet.defs import MessageHeaderKey
from nvflare.fuel.f3.message import Message
from nvflare.private.defs import SpecialTaskName
from nvflare.private.fed.server.server_command_agent import ServerCommandAgent

from collegium.common.system.patching import patch

_HOLD_S = 15.0
"""Must be shorter than the request timeout in the sites' kits."""


class HeldResponses:
    """The "try again" responses that are being held back, at most one for each site. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._releases = 0
        self._held: dict[str, tuple[Future[Message], Message]] = {}

    def handle(self, request: Message, respond: Callable[[], Message]) -> "Message | Future[Message]":
        """Return the result of `respond`, or a future of it if it tells a site to ask again for a task.

        NVFlare sends a future's result when it is set, and occupies no thread meanwhile.
        """
        releases, response = self._releases, respond()
        if not _is_try_again(request, response):
            return response
        site = request.get_header(MessageHeaderKey.ORIGIN)
        future: Future[Message] = Future()
        with self._lock:
            if self._releases != releases:
                # A task may have been scheduled after `respond` looked for one.
                return response
            earlier, self._held[site] = self._held.get(site), (future, response)
        if earlier is not None:
            earlier[0].set_result(earlier[1])
        return future

    def release(self) -> None:
        """Send all held responses, so that their sites ask again."""
        with self._lock:
            self._releases += 1
            held, self._held = self._held, {}
        for future, response in held.values():
            future.set_result(response)


def _is_try_again(request: Message, response: Message) -> bool:
    return bool(
        request.get_header(MessageHeaderKey.TOPIC) == ServerCommandNames.GET_TASK
        and isinstance(response.payload, Shareable)
        and response.payload.get_header(ServerCommandKey.TASK_NAME) == SpecialTaskName.TRY_AGAIN
    )


def enable_long_polling() -> None:
    """Patch NVFlare in this process to delay its response to a site's task request until there is a task."""
    responses, has_new_task = HeldResponses(), threading.Event()
    execute_command, schedule_task = ServerCommandAgent.execute_command, WFCommServer._schedule_task

    def schedule_and_notify(*args: Any, **kwargs: Any) -> None:
        schedule_task(*args, **kwargs)
        has_new_task.set()

    def release_forever() -> None:
        while True:
            has_new_task.wait(_HOLD_S)
            has_new_task.clear()
            responses.release()

    patch(WFCommServer, "_schedule_task", "2eb12ea13fee").replace(schedule_and_notify)
    patch(ServerCommandAgent, "execute_command", "d33f520dd595").replace(
        lambda agent, request: responses.handle(request, lambda: execute_command(agent, request))
    )
    threading.Thread(target=release_forever, name="long-polling", daemon=True).start()
