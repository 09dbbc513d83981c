"""`collegium node start`: start and supervise a node's processes, each as its own system user."""

import os
import shutil
import sys
import threading
import time
from collections.abc import Collection
from enum import StrEnum
from functools import cache
from pathlib import Path
from typing import NoReturn

from collegium.common.http.proxies import record_service_proxy
from collegium.common.machine.services import mark_as_service
from collegium.common.system.api_settings import build_api_command
from collegium.common.system.forking import keep_fork_server
from collegium.common.system.privileges import Account, UnsafePathError, require_delegated
from collegium.common.system.processes import die_with_parent
from collegium.common.system.settings_file import CONFIG_VARIABLE, find_settings
from tier_global.errors import SetupError
from tier_global.flower.key import read_public_flower_key
from tier_global.flower.supernode.message_sandbox import make_scratch_folder, require_node_sandbox
from tier_global.flower.supernode.supervisor import (
    build_supernode_commands,
    require_free_port,
    single_instance_lock,
    supervise_node,
)
from tier_global.flower.version import require_supported_flower
from tier_global.keys import read_key
from tier_global.logs import configure_logging
from tier_global.node.config import NodeConfig
from tier_global.node.factory import connect_chain, open_node_database, read_deployment
from tier_global.node.round_folder import delete_settled_rounds
from tier_global.node.settings import open_settings, settings_as_owner

_SERVER = "the network's server"
_SERVER_COMMAND = (sys.executable, "-P", "-m", "tier_local", "serve")
_CLEAN_UP_EVERY_S = 3600.0


class NodePart(StrEnum):
    """A service that `collegium node start` can run."""

    SIGNER = "signer"
    SUPERNODE = "supernode"
    SERVER = "server"
    API = "api"


def run_server(kit: Path) -> NoReturn:
    """Replace this process with the network's server, whose user cannot read the node's settings."""
    os.execv(sys.executable, [*_SERVER_COMMAND, "--kit", str(kit)])


def run_node(config_file: Path | None, parts: Collection[NodePart], parent: int | None) -> int:
    """Start the node's services as subprocesses, and restart any that exits, until a stop signal arrives.

    Checks the node's files and keys first. If started as root, each service runs as the owner of its folder.

    Args:
        config_file: Path of node.toml; None for the default location.
        parts: The services to run.
        parent: PID of a process to exit with, if any.

    Returns:
        The exit code.

    Raises:
        SetupError: The settings or a file that they name are invalid, the node is already running, its port
            is in use, sandboxing is unavailable, or the Flower version is unsupported.
    """
    configure_logging()
    with settings_as_owner(config_file) as (config, user):
        server_kit = config.server_kit if NodePart.SERVER in parts else None
    # Not config.file: its symlinks are resolved, so the node's user could point it at any path.
    file = find_settings("node", config_file)
    mark_as_service("node", file)
    commands: dict[str, list[str]] = {}
    if server_kit is not None:
        _require_kit(server_kit, user)
        kit = ("--kit", str(server_kit))
        commands[_SERVER] = [*_SERVER_COMMAND, *kit, "--exit-with-parent", str(os.getpid())]
    others = [f"--only={part}" for part in parts if part is not NodePart.SERVER]
    if commands and user is not None:
        # Only root can start both users' processes. Each child switches to the owner of its folder.
        if others:
            commands["the node"] = [*_node_command("start", file), *others]
        return supervise_node(commands, os.environ)
    config = open_settings(file)
    if parent is not None:
        # Only after switching users, because the kernel clears the parent-death signal when the UID changes.
        die_with_parent(parent)
    keep_fork_server()
    read_deployment(config)
    if NodePart.SIGNER in parts or config.signer_socket is None:
        read_key(config.key_file)
    if NodePart.SIGNER in parts and config.signer_socket is not None:
        commands["the signer"] = _node_command("signer", config.file)
    # The reporter signs in to the hub, so it runs with whichever part holds the key.
    key_holder = NodePart.SUPERNODE if config.signer_socket is None else NodePart.SIGNER
    if key_holder in parts:
        commands["the status reporter"] = _node_command("report-status", config.file)
    if NodePart.API in parts and config.api is not None:
        commands["the API"] = build_api_command("deploy.node.api", config.file)
    if NodePart.SUPERNODE not in parts:
        if not commands:
            raise SetupError(
                f"{config.file} has no signer_socket, server_kit or api: there is nothing to start"
            )
        return supervise_node(commands, os.environ)
    with single_instance_lock(config):
        return _run_with_supernode(config, commands)


def _run_with_supernode(config: NodeConfig, commands: dict[str, list[str]]) -> int:
    require_supported_flower()
    require_node_sandbox()
    if config.flower_key_file is not None:
        read_public_flower_key(config.flower_key_file)
    require_free_port(config)
    record_service_proxy(config.file.parent)
    open_node_database(config).close()
    scratch_folder = make_scratch_folder(config)
    environment = os.environ | {
        CONFIG_VARIABLE: str(config.file),
        "TMPDIR": str(scratch_folder),
        "FLWR_HOME": str(config.state_folder / "flower"),
        "FLWR_TELEMETRY_ENABLED": "0",
        "FLWR_DISABLE_UPDATE_CHECK": "1",
    }
    threading.Thread(target=_clean_up_forever, args=(config,), name="clean-up", daemon=True).start()
    try:
        return supervise_node(commands | build_supernode_commands(config, scratch_folder), environment)
    finally:
        shutil.rmtree(scratch_folder, ignore_errors=True)


def _clean_up_forever(config: NodeConfig) -> None:
    connect = cache(lambda: connect_chain(config))
    while True:
        delete_settled_rounds(config.state_folder, connect, time.time())
        time.sleep(_CLEAN_UP_EVERY_S)


def _node_command(command: str, file: Path) -> list[str]:
    options = ("--config", str(file), "--parent", str(os.getpid()))
    return [sys.executable, "-P", "-m", "tier_global.daemon", command, *options]


def _require_kit(folder: Path, chosen_by: Account | None) -> None:
    if chosen_by is not None:
        try:
            require_delegated(folder, chosen_by)
        except UnsafePathError as error:
            raise SetupError(f"server_kit: {error}") from error
    if not os.path.exists(folder):
        raise SetupError(f"the server's kit {folder} does not exist: correct server_kit")
    if not os.access(folder, os.W_OK):
        raise SetupError(
            f"the server's kit {folder} belongs to another user: start the node as root or through systemd, "
            "or without its server, with --only signer --only supernode"
        )
