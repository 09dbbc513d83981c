"""Executes one Flower run on the hub with the installed ServerApp.

Replaces: the ``flwr-serverapp`` command. It sets ``TaskIdentity`` and builds the ``HttpGrid`` as that command
does.

Why: Flower installs and runs whatever app was submitted. Here a bundle is never unpacked or imported, and a
run whose bundle is not allowed fails.

Tests: ``tests/integration/tier_global/test_flower.py``.
"""

import logging
import signal
from collections.abc import Collection
from queue import Queue

from flwr.common.config import get_fused_config_from_dir
from flwr.common.constant import SubStatus
from flwr.common.serde import context_from_proto, fab_from_proto, run_from_proto
from flwr.proto.runtime_pb2 import PullTaskInputRequest
from flwr.serverapp import ServerApp
from flwr.supercore.constant import TaskType
from flwr.supercore.logger import mirror_output_to_queue, start_log_uploader, stop_log_uploader
from flwr.supercore.task_identity import TaskIdentity
from flwr.superlink.grid import HttpGrid
from flwr.supernode.runtime.run_clientapp import push_task_output

from collegium.common.system.patching import stands_in_for
from tier_global.flower.bundle import APP_FOLDER, require_allowed
from tier_global.flower.patches.task_executor import FlowerApi
from tier_global.logs import configure_logging

SERVER_APP_TASK_TYPES = (TaskType.SERVER_APP,)
"""The only tasks that the hub executes."""
_SUPERLINK_NODE = 0

log = logging.getLogger("collegium.coordinator")


@stands_in_for("flwr.superlink.runtime.run_serverapp", "57f08c24d5d4")
def run_server_app(api: FlowerApi, app: ServerApp, allowed_bundles: Collection[str], token: str) -> None:
    """Execute one Flower run with the installed ServerApp, and report success or failure to the SuperLink.

    Replaces ``flwr-serverapp``. The submitted app bundle is only hashed, never imported, and the run fails
    unless its digest is allowed. The app's exceptions are reported, not raised. Also installs a SIGINT
    handler, and mirrors this process's output to ``flwr log``.

    Args:
        api: The SuperLink's runtime API.
        app: The installed ServerApp.
        allowed_bundles: Digests of the app bundles whose runs may execute.
        token: The token of the claimed task.
    """
    # Flower sends SIGINT to end a process whose run was stopped.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    printed: Queue[str | None] = Queue()
    mirror_output_to_queue(printed)
    configure_logging()
    with api.task_client(token, "flwr-serverapp") as client:
        given = client.PullTaskInput(PullTaskInputRequest())
        context, run = context_from_proto(given.context), run_from_proto(given.run)
        TaskIdentity.task_id, TaskIdentity.run_id = given.task_id, run.run_id
        TaskIdentity.node_id = context.node_id
        uploader = start_log_uploader(printed, _SUPERLINK_NODE, run.run_id, client)
        grid = HttpGrid(api.address, api.root_certificates is None, api.root_certificates, token=token)
        grid.set_run(run)
        status, details = SubStatus.COMPLETED, ""
        try:
            require_allowed(fab_from_proto(given.fab).content, allowed_bundles)
            context.run_config = get_fused_config_from_dir(APP_FOLDER, run.override_config)
            app(grid=grid, context=context)
        except Exception as error:
            log.exception("the coordinator failed")
            status, details = SubStatus.FAILED, f"the coordinator failed: {error}"
        finally:
            grid.close()
        # Flush the log first: finishing the task invalidates the token.
        stop_log_uploader(printed, uploader)
        push_task_output(client=client, context=None, sub_status=status, details=details)
