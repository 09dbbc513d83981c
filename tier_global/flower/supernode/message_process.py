"""The node's message handler: checks a message's app bundle, then calls the installed ClientApp.

It takes the place of ``flower-superexec`` and ``flwr-clientapp`` (see ``tier_global.flower.patches``). A
message whose run uses a bundle that the operator has not allowed gets an error reply. Messages are handled
by a forked worker, in the sandbox defined by ``message_sandbox``. Concurrent ones get a worker each, and the
SuperNode limits their number.

A reply that cannot be delivered is not lost: it stays in the node's database, and the coordinator repeats the
request.
"""

import argparse
import logging
import os
import signal
import sys
from functools import partial
from pathlib import Path

from flwr.app import Context, Error, Message

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.system.processes import die_with_parent
from collegium.common.system.sandbox import Sandbox
from collegium.common.system.settings_file import CONFIG_VARIABLE
from tier_global.errors import BundleRefusedError, SetupError
from tier_global.flower.bundle import require_allowed
from tier_global.flower.patches.client_app_runner import ALL_TASK_TYPES, INVALID_BUNDLE, run_client_app
from tier_global.flower.patches.task_executor import FlowerApi, TaskHandler, run_tasks
from tier_global.flower.supernode.client_app import app, build_failure_reply
from tier_global.flower.supernode.message_sandbox import build_node_sandbox
from tier_global.logs import configure_logging
from tier_global.node.config import NodeConfig
from tier_global.node.factory import load_inner_backend, open_node_database

_IDLE_TIMEOUT_S = 900.0
"""Idle timeout of a worker, and so of its inner worker and their sessions."""

log = logging.getLogger("collegium.node")


def reply_to(message: Message, context: Context, bundle: bytes) -> Message:
    """Check that a message's Flower app bundle is allowed, then handle it and return the reply.

    A refused bundle is recorded in the node's database and gets an error reply. Any other exception is logged
    and gets an error reply without details.

    Args:
        message: The coordinator's message.
        context: Flower's context for the run.
        bundle: The bytes of the run's app bundle. They are only hashed.
    """
    try:
        config = NodeConfig.load(Path(os.environ[CONFIG_VARIABLE]))
        try:
            require_allowed(bundle, config.allowed_bundles)
        except BundleRefusedError as refusal:
            log.warning("refused: %s", refusal)
            with open_node_database(config) as database:
                database.record_refused_bundle(refusal.digest)
            return Message(Error(INVALID_BUNDLE, str(refusal)), reply_to=message)
        return app(message=message, context=context)
    except Exception:
        return build_failure_reply(message)


def _build_sandbox() -> Sandbox:
    return build_node_sandbox(NodeConfig.load(Path(os.environ[CONFIG_VARIABLE])), Path(os.environ["TMPDIR"]))


def main() -> int:
    """Take the hub's messages from the local Flower SuperNode, and handle them in sandboxed workers.

    Ignores SIGINT, and exits with its parent. Returns 2 if the settings or the inner tier cannot be loaded.
    """
    parser = argparse.ArgumentParser(description="Handle the SuperNode's messages.")
    parser.add_argument("--parent", type=int, required=True, help="PID of the parent process")
    parser.add_argument("--runtime-api", required=True, help="HOST:PORT of the SuperNode's runtime API")
    parser.add_argument("--secret-file", type=Path, required=True, help="file with the API's shared secret")
    arguments = parser.parse_args()
    die_with_parent(arguments.parent)
    # Flower sends SIGINT when it revokes a task. Finish the work anyway, so that its result is stored.
    signal.signal(signal.SIGINT, lambda _number, _frame: None)
    configure_logging()
    try:
        load_inner_backend(NodeConfig.load(Path(os.environ[CONFIG_VARIABLE]))).preload()
    except SetupError as error:
        log.error("%s", error)
        return ExitCode.BAD_INPUT
    api = FlowerApi(arguments.runtime_api, None, arguments.secret_file.read_bytes())
    # Import web3 once, instead of in every worker.
    import collegium.common.chain.bindings  # noqa: F401

    run = partial(run_client_app, api, reply_to)
    run_tasks(api, TaskHandler(ALL_TASK_TYPES, run, _build_sandbox, _IDLE_TIMEOUT_S))
    return 0


if __name__ == "__main__":
    sys.exit(main())
