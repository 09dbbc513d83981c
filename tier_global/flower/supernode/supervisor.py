"""Supervises a node's processes, including the SuperNode and the message handler.

The SuperNode runs with ``--isolation process``: it talks to the hub and starts nothing. ``message_process``
claims messages from its local API. Nothing else that Flower could launch, such as agents, is ever started,
whatever type the hub gives its run.

A hub can crash the SuperNode by sending data that Flower cannot parse, so it is restarted. Flower needs a
minute to notice a killed message handler, so both are restarted, and the coordinators repeat their requests.
"""

import os
import secrets
import socket
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import httpx

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.http.proxies import PORTS
from collegium.common.system.files import atomic_write, try_instance_lock, try_lock, write_private
from collegium.common.system.supervisor import Program, RestartPolicy, supervise
from tier_global.errors import SetupError
from tier_global.flower.supernode.message_sandbox import build_supernode_sandbox
from tier_global.node.config import NodeConfig

_STOP_GRACE_S = 8.0
_HOST = "127.0.0.1"
_LOCK_FILE = "running"
_STARTUP_HASH_FILE = "startup-settings.hash"
_DAEMON = "flower-supernode"
_MESSAGE_HANDLER = "the message handler"


def supervise_node(commands: Mapping[str, Sequence[str]], environment: Mapping[str, str]) -> int:
    """Run a node's processes until a stop signal, restarting any that exits, with a backoff.

    A process that exits with code 2 (invalid settings) stops them all. When the message handler is restarted,
    so is the Flower SuperNode.

    Args:
        commands: Command lines by process name.
        environment: The environment of all processes.

    Returns:
        The node's exit code: 0 after a signal, 2 if a process reported invalid settings.
    """
    programs = [
        Program(
            name,
            command,
            environment,
            stop_grace_s=_STOP_GRACE_S,
            also_restart=[_DAEMON] if name == _MESSAGE_HANDLER else [],
        )
        for name, command in commands.items()
    ]
    return supervise(programs, RestartPolicy(fatal_exit_codes=[ExitCode.BAD_INPUT]))


def build_supernode_commands(config: NodeConfig, scratch_folder: Path) -> dict[str, list[str]]:
    """Return the command lines of Flower's client daemon (SuperNode) and the node's message handler, by name.

    Also writes a new random secret to the state folder, with which the handler authenticates to the daemon.
    """
    secret_file = config.state_folder / "runtime.secret"
    write_private(secret_file, secrets.token_hex(32))
    link, port = httpx.URL(config.effective_superlink_url), config.supernode_port
    host = f"[{link.host}]" if ":" in link.host else link.host
    # -P keeps the operator's working directory off the import path.
    module = (sys.executable, "-P", "-m")
    daemon = [
        *(*module, "tier_global.flower.supernode.daemon", str(os.getpid())),
        str(config.state_folder / "flower-node-id"),
        *("--superlink", f"{host}:{link.port or PORTS[link.scheme]}", *_link_options(config)),
        *("--host", _HOST, "--port", str(port)),
        *("--isolation", "process", "--superexec-auth-secret-file", str(secret_file)),
    ]
    return {
        _DAEMON: build_supernode_sandbox(config, scratch_folder).command(daemon),
        _MESSAGE_HANDLER: [
            *(*module, "tier_global.flower.supernode.message_process", "--parent", str(os.getpid())),
            *("--runtime-api", f"{_HOST}:{port}", "--secret-file", str(secret_file)),
        ],
    }


@contextmanager
def single_instance_lock(config: NodeConfig) -> Iterator[None]:
    """Hold the lock that prevents a second instance of the node. It is released if the process dies.

    Also records the settings with which the node starts, for `needs_restart`.

    Raises:
        SetupError: The node is already running.
    """
    config.state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with (config.state_folder / _LOCK_FILE).open("ab") as lock:
        if not try_instance_lock(lock):
            raise SetupError(f"the node of {config.file} is already running")
        atomic_write(config.file.with_name(_STARTUP_HASH_FILE), config.hash_startup_settings().encode())
        yield


def is_running(config: NodeConfig) -> bool:
    """Return whether the node's supervisor is running; the SuperNode itself may be between restarts."""
    try:
        with (config.state_folder / _LOCK_FILE).open("rb") as lock:
            return not try_lock(lock, shared=True)
    except FileNotFoundError:
        return False


def needs_restart(config: NodeConfig) -> bool:
    """Return whether the node is running with settings that have since been changed."""
    file = config.file.with_name(_STARTUP_HASH_FILE)
    return is_running(config) and file.exists() and file.read_text() != config.hash_startup_settings()


def require_free_port(config: NodeConfig) -> None:
    """Raise SetupError if the SuperNode's port is already in use."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((_HOST, config.supernode_port))
        except OSError as error:
            raise SetupError(
                f"port {config.supernode_port} of {_HOST}: {error.strerror}; "
                f"set another supernode_port in {config.file}"
            ) from error


def _link_options(config: NodeConfig) -> list[str]:
    if not config.effective_superlink_url.startswith("https://"):
        return ["--insecure"]
    files = {
        "--root-certificates": config.hub_ca_file,
        "--auth-supernode-private-key": config.flower_key_file,
    }
    return [word for option, file in files.items() if file is not None for word in (option, str(file))]
