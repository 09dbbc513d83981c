"""Keeps a node's processes up, among them Flower's daemon and the process that answers its messages.

The daemon runs with ``--isolation process``: it talks to the hub and starts nothing. ``message_process``
asks its local API for messages, as Flower's ``flower-superexec`` would. Nothing else that Flower knows how to
start, such as agents, is ever started, whatever the hub calls its run.

A hub can end the daemon by sending what Flower cannot read: it is started again. When a process is killed
that answers a message, Flower may never notice: both start afresh then, and the coordinator asks again.
"""

import fcntl
import logging
import os
import secrets
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from types import FrameType

import httpx

from collegium.http.proxies import PORTS
from collegium.system.clock import SystemClock
from collegium.system.retry import Backoff
from tier_global.errors import SetupError
from tier_global.keys import write_private
from tier_global.node.config import NodeConfig

_POLL_S = 0.2
_STOP_GRACE_S = 8.0
_EXIT_USAGE = 2
_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_HOST = "127.0.0.1"
_LOCK_FILE = "running"
_DAEMON = "flower-supernode"
_ANSWERS = "the process that answers messages"

log = logging.getLogger("collegium.node")


class _Stopped(BaseException):
    """This process was told to stop."""


def keep_up(commands: Mapping[str, Sequence[str]], environment: Mapping[str, str]) -> int:
    """Run the commands, by their names, until a signal says stop; the exit code.

    What ends is started again after a pause, unless it says that its settings are wrong: then all end.
    """
    clock = SystemClock()
    pause = Backoff[str](clock)
    running: dict[str, subprocess.Popen[bytes]] = {}
    try:
        for number in _STOP_SIGNALS:
            signal.signal(number, _raise_stopped)
        while True:
            for name, command in commands.items():
                if name not in running and pause.is_ready(_ANSWERS if name == _DAEMON else name):
                    running[name] = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL)
            clock.sleep(_POLL_S)
            for name in [name for name, process in running.items() if process.poll() is not None][:1]:
                exit_code = running.pop(name).returncode
                if exit_code == _EXIT_USAGE:
                    log.error("%s cannot start, and has said why; the node ends", name)
                    return exit_code
                log.warning("%s ended with exit code %d; it is started again", name, exit_code)
                if name == _ANSWERS and _DAEMON in running:
                    _end([running.pop(_DAEMON)])
                # These two have one pause.
                pause.record_failure(_ANSWERS if name == _DAEMON else name)
    except _Stopped:
        return 0
    finally:
        _end(list(running.values()))


def supernode_commands(config: NodeConfig) -> dict[str, list[str]]:
    """The daemon and the process that answers its messages, with a new secret between them."""
    secret_file = config.state_folder / "runtime.secret"
    write_private(secret_file, secrets.token_hex(32))
    link, port = httpx.URL(config.effective_superlink_url), config.supernode_port
    host = f"[{link.host}]" if ":" in link.host else link.host
    # -P: the folder that the operator happens to be in holds no modules.
    module = (sys.executable, "-P", "-m")
    return {
        _DAEMON: [
            *(*module, "tier_global.supernode.daemon", str(os.getpid())),
            *("--superlink", f"{host}:{link.port or PORTS[link.scheme]}", *_link_options(config)),
            *("--host", _HOST, "--port", str(port)),
            *("--isolation", "process", "--superexec-auth-secret-file", str(secret_file)),
        ],
        _ANSWERS: [
            *(*module, "tier_global.supernode.message_process", "--parent", str(os.getpid())),
            *("--runtime-api", f"{_HOST}:{port}", "--secret-file", str(secret_file)),
        ],
    }


@contextmanager
def running_alone(config: NodeConfig) -> Iterator[None]:
    """Hold the node's lock, which the system lets go of however this process ends. Raises SetupError."""
    config.state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with (config.state_folder / _LOCK_FILE).open("ab") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise SetupError(f"the node of {config.file} runs already") from None
        yield


def is_running(config: NodeConfig) -> bool:
    """Whether a process keeps the node's SuperNode up; the daemon itself may be in a pause."""
    try:
        with running_alone(config):
            return False
    except SetupError:
        return True


def require_free(config: NodeConfig) -> None:
    """Raise SetupError where something listens at the SuperNode's port."""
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


def _end(processes: list[subprocess.Popen[bytes]]) -> None:
    """Ask, wait, then kill."""
    for process in processes:
        process.terminate()
    clock = SystemClock()
    give_up_s = clock.monotonic_s() + _STOP_GRACE_S
    for process in processes:
        try:
            process.wait(max(0.0, give_up_s - clock.monotonic_s()))
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def _raise_stopped(_number: int, _frame: FrameType | None) -> None:
    # Once only: what ends the children must not be interrupted.
    for number in _STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    raise _Stopped
