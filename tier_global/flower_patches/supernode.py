"""Runs Flower's SuperNode with long polling, the node's trusted CAs and a reliable exit.

Replaces: the ``flower-supernode`` command, by wrapping ``flwr.supernode.cli.flower_supernode``. For long
polling, also ``fleet_http_connection.FleetHttpClient``, ``main.create_app``, and the names ``time`` and
``_pull_and_store_message`` in ``start_client_internal``.

Why: Flower uses its own CA bundle instead of the one that all other clients on the node trust. And when the
hub sends something unexpected, ``flower_supernode`` returns while its runtime API keeps the process alive,
so the supervisor would never restart it. Its main loop sleeps for three seconds when there is no message,
and for half a second when there is no reply yet.

Tests: ``tests/integration/tier_global/test_flower.py`` (start and restart of the daemon).
"""

import os
import ssl
import sys
import threading
import time
from types import SimpleNamespace
from typing import Any, NoReturn

from flwr.supernode import fleet_http_connection, start_client_internal
from flwr.supernode import main as runtime_api
from flwr.supernode.cli import flower_supernode
from flwr.supernode.fleet_http_client import FleetHttpClient
from starlette.types import ASGIApp, Receive, Scope, Send

from collegium.http.ca_bundle import ca_bundle_path
from collegium.system.patching import patch, stands_in_for
from tier_global.flower_patches.long_polling import (
    ACQUIRE_TASK_PATH,
    MAX_WAIT_S,
    RUNTIME_PUSH_OBJECT_PATH,
    LongPolls,
    patch_uvicorn,
    set_wait,
)
from tier_global.flower_patches.node_state import patch_node_state

_MIN_POLL_INTERVAL_S = 0.25
"""Limits the request rate if the hub does not hold empty polls."""


@stands_in_for("flwr.supernode.cli.flower_supernode", "e637b07a7315")
def run_patched_supernode() -> NoReturn:
    """Run Flower's client daemon with the options in ``sys.argv``, and exit with code 1 if it returns.

    Unless the options name root certificates or turn TLS off, adds this machine's CA bundle to ``sys.argv``,
    so that Flower trusts it instead of its own.
    """
    if not {"--insecure", "--root-certificates"} & set(sys.argv):
        ca_file = ca_bundle_path() or ssl.get_default_verify_paths().cafile
        sys.argv += ["--root-certificates", ca_file] if ca_file else []
    _enable_long_polling()
    patch_node_state()
    flower_supernode()
    os._exit(1)


class _LongPollingFleetClient(FleetHttpClient):
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        set_wait(self, MAX_WAIT_S)


def _enable_long_polling() -> None:
    """Pass each message from the hub to the message handler, and its reply back, without sleeping."""
    polls, chunk_pushed = LongPolls(), threading.Event()
    pull_message, create_app = start_client_internal._pull_and_store_message, runtime_api.create_app

    def wait_for_message(**arguments: Any) -> int:
        while True:
            next_poll_s = time.monotonic() + _MIN_POLL_INTERVAL_S
            if (run_id := pull_message(**arguments)) is not None:
                polls.notify(ACQUIRE_TASK_PATH)
                return run_id
            time.sleep(max(0.0, next_poll_s - time.monotonic()))

    def wait_for_reply_chunk(timeout_s: float) -> None:
        chunk_pushed.wait(timeout_s)
        chunk_pushed.clear()

    def create_long_polling_app(**arguments: Any) -> ASGIApp:
        flower_app = create_app(**arguments)

        async def app(scope: Scope, receive: Receive, send: Send) -> None:
            if scope.get("path") == ACQUIRE_TASK_PATH:
                await polls.serve(ACQUIRE_TASK_PATH, flower_app, scope, receive, send)
                return
            await flower_app(scope, receive, send)
            if scope.get("path") == RUNTIME_PUSH_OBJECT_PATH:
                chunk_pushed.set()

        return app

    patch_uvicorn(polls)
    patch(fleet_http_connection, "FleetHttpClient", "5d521742bbae").replace(_LongPollingFleetClient)
    patch(runtime_api, "create_app", "df371c8c1eaf").replace(create_long_polling_app)
    patch(start_client_internal, "_pull_and_store_message", "28c84c729fc1").replace(wait_for_message)
    patch(start_client_internal, "time", "0f921ab14b61").replace(SimpleNamespace(sleep=wait_for_reply_chunk))
