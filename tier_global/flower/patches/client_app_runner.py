"""Handles one Flower message on a node with the installed ClientApp.

Replaces: the ``flwr-clientapp`` command (``flwr.supernode.runtime.run_clientapp``), whose helper functions it
reuses.

Why: Flower installs the app bundle that the hub sent and puts it first on the import path, so the hub could
run any code inside a hospital network. Here the bundle is never unpacked or imported. Its bytes are only
passed to the handler, which checks their digest.

Tests: ``tests/integration/tier_global/test_flower.py``.
"""

import logging
from collections.abc import Callable

import httpx
from flwr.app import Context, Message
from flwr.common.constant import ErrorCode, SubStatus
from flwr.supercore.constant import TaskType
from flwr.supercore.run import RunNotRunningException
from flwr.supernode.runtime.run_clientapp import pull_task_input, push_message, push_task_output

from collegium.common.system.patching import stands_in_for
from tier_global.flower.patches.task_executor import FlowerApi

ALL_TASK_TYPES = tuple(TaskType)
"""A node claims tasks of every type, so the type that the hub gives a run cannot select other code."""
INVALID_BUNDLE = ErrorCode.INVALID_FAB
"""Flower's error code for a rejected app bundle."""

log = logging.getLogger("collegium.node")


@stands_in_for("flwr.supernode.runtime.run_clientapp", "fa6612aaeda9")
def run_client_app(api: FlowerApi, handle: Callable[[Message, Context, bytes], Message], token: str) -> None:
    """Fetch one message from the local Flower SuperNode, pass it to ``handle``, and send back the reply.

    Replaces ``flwr-clientapp``, but never installs or imports the app code that the hub sent. If the message
    cannot be fetched or the reply cannot be delivered, that is logged, not raised.

    Args:
        api: The SuperNode's runtime API.
        handle: Returns the reply, given the message, its Flower ``Context`` and the packaged Flower app.
        token: Authenticates this process to the SuperNode for the Flower task that holds the message.
    """
    with api.task_client(token, "flwr-clientapp") as client:
        try:
            message, context, _, bundle = pull_task_input(client)
            push_message(client, handle(message, context, bundle.content), context)
        except (httpx.HTTPError, RunNotRunningException) as error:
            log.warning("Flower no longer waits for this reply; the hub may repeat the request: %s", error)
            return
        push_task_output(client=client, context=context, sub_status=SubStatus.COMPLETED, details="")
