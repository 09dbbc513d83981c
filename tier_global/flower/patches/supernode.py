"""Runs Flower's SuperNode with concurrent runs, long polling, the node's trusted CAs and a reliable exit.

Replaces: the ``flower-supernode`` command, by wrapping ``flwr.supernode.cli.flower_supernode``. Also
``fleet_http_connection.FleetHttpClient``, ``main.create_app``, and the two steps of the main loop in
``start_client_internal``: ``_pull_and_store_message`` and ``_push_messages``.

Why: Flower's main loop takes no message until it has sent the previous one's reply, so one task's job would
block all other tasks. It also sleeps between polls. Flower uses its own CA bundle instead of the one that all
other clients on the node trust. And when the hub sends something unexpected, ``flower_supernode`` returns
while its runtime API keeps the process alive, so the supervisor would never restart it. Finally, the
SuperLink would refuse a killed SuperNode's successor for a minute, because it takes the node for online.

Tests: ``tests/integration/tier_global/test_flower.py``.
"""

import os
import ssl
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NoReturn

import httpx
from flwr.proto.fleet_pb2 import (
    ActivateNodeRequest,
    ActivateNodeResponse,
    DeactivateNodeRequest,
    DeactivateNodeResponse,
)
from flwr.supercore.run import RunNotRunningException
from flwr.supernode import fleet_http_connection, start_client_internal
from flwr.supernode import main as runtime_api
from flwr.supernode.cli import flower_supernode
from flwr.supernode.fleet_http_client import FleetHttpClient
from starlette.types import ASGIApp, Receive, Scope, Send

from collegium.common.http.ca_bundle import ca_bundle_path
from collegium.common.system.files import atomic_write, read_untrusted_file
from collegium.common.system.patching import patch, stands_in_for
from tier_global.flower.patches.long_polling import (
    ACQUIRE_TASK_PATH,
    MAX_WAIT_S,
    LongPolls,
    patch_uvicorn,
    set_wait,
)
from tier_global.flower.patches.node_state import SuperNodeState, patch_node_state
from tier_global.flower.patches.run_queues import RunQueues

_MIN_POLL_INTERVAL_S = 0.25
"""Limits the request rate if the hub does not hold empty polls."""


@stands_in_for("flwr.supernode.cli.flower_supernode", "e637b07a7315")
def run_patched_supernode(node_id_file: Path) -> NoReturn:
    """Run Flower's client daemon with the options in ``sys.argv``, and exit with code 1 if it returns.

    Unless the options name root certificates or turn TLS off, adds this machine's CA bundle to ``sys.argv``,
    so that Flower trusts it instead of its own.

    Args:
        node_id_file: Holds Flower's node ID while the node is active, and so also after a kill.
    """
    if not {"--insecure", "--root-certificates"} & set(sys.argv):
        ca_file = ca_bundle_path() or ssl.get_default_verify_paths().cafile
        sys.argv += ["--root-certificates", ca_file] if ca_file else []
    _FleetClient.node_id_file = node_id_file
    patch(fleet_http_connection, "FleetHttpClient", "5d521742bbae").replace(_FleetClient)
    polls = LongPolls()
    _enable_long_polling(polls)
    _handle_runs_concurrently(partial(polls.notify, ACQUIRE_TASK_PATH))
    patch_node_state()
    flower_supernode()
    os._exit(1)


class _FleetClient(FleetHttpClient):
    """A client of the SuperLink that uses long polling, and deactivates its killed predecessor.

    Backups lack the file with the node ID, so a restored copy cannot displace a node that still runs.
    """

    node_id_file: Path

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        set_wait(self, MAX_WAIT_S)

    def ActivateNode(self, request: ActivateNodeRequest) -> ActivateNodeResponse:  # noqa: N802
        # These fail after a clean stop, or if the SuperLink has already dropped the predecessor.
        with suppress(OSError, ValueError, httpx.HTTPStatusError):
            super().DeactivateNode(DeactivateNodeRequest(node_id=int(read_untrusted_file(self.node_id_file))))
        response = super().ActivateNode(request)
        # With a full disk, the node must still be able to send its stored replies.
        with suppress(OSError):
            atomic_write(self.node_id_file, str(response.node_id).encode())
        return response

    def DeactivateNode(self, request: DeactivateNodeRequest) -> DeactivateNodeResponse:  # noqa: N802
        response = super().DeactivateNode(request)
        self.node_id_file.unlink(missing_ok=True)
        return response


def _enable_long_polling(polls: LongPolls) -> None:
    """Hold the polls of the message handler at the SuperNode."""
    create_app = runtime_api.create_app

    def create_long_polling_app(**arguments: Any) -> ASGIApp:
        flower_app = create_app(**arguments)

        async def app(scope: Scope, receive: Receive, send: Send) -> None:
            if scope.get("path") == ACQUIRE_TASK_PATH:
                await polls.serve(ACQUIRE_TASK_PATH, flower_app, scope, receive, send)
            else:
                await flower_app(scope, receive, send)

        return app

    patch_uvicorn(polls)
    patch(runtime_api, "create_app", "acaf129a2746").replace(create_long_polling_app)


def _handle_runs_concurrently(wake_handler: Callable[[], None]) -> None:
    """Make the main loop only receive and queue messages. Its two original steps run in `RunQueues`."""
    store_message = start_client_internal._pull_and_store_message
    push_replies = start_client_internal._push_messages
    queues = RunQueues()
    received: list[tuple[int, Callable[[], int | None]]] = []

    def receive_message(receive: Callable[[], Any], **arguments: Any) -> int:
        message, tree = _poll(receive)
        run_id: int = message.metadata.run_id
        received.append((run_id, partial(store_message, receive=lambda: (message, tree), **arguments)))
        return run_id

    def queue_message(state: SuperNodeState, **arguments: Any) -> None:
        run_id, store = received.pop()
        # Flower's function would send the replies of all runs, even incomplete ones.
        run_state: Any = SimpleNamespace(
            get_messages_legacy=partial(state.get_messages_legacy, run_ids=[run_id]),
            get_message_processing_duration=state.get_message_processing_duration,
            delete_messages=state.delete_messages,
        )

        def handle() -> None:
            try:
                if store() is not None and state.await_reply(run_id, wake_handler):
                    push_replies(state=run_state, **arguments)
            finally:
                state.discard_messages(run_id)

        queues.submit(run_id, handle)

    patch(start_client_internal, "_pull_and_store_message", "28c84c729fc1").replace(receive_message)
    patch(start_client_internal, "_push_messages", "d5a473bd40a8").replace(queue_message)


def _poll(receive: Callable[[], Any]) -> Any:
    """Ask the hub until it has a message."""
    while True:
        next_poll_s = time.monotonic() + _MIN_POLL_INTERVAL_S
        with suppress(RunNotRunningException):
            if (message := receive()) is not None:
                return message
        time.sleep(max(0.0, next_poll_s - time.monotonic()))
