"""Keeps a node's SuperNode up: Flower's daemon, and the process that answers the messages that it gets.

The daemon runs with ``--isolation process``: it talks to the hub and starts nothing. ``message_process``
asks its local API for messages, as Flower's ``flower-superexec`` would. Nothing else that Flower knows how to
start, such as agents, is ever started, whatever the hub calls its run.

A hub can end the daemon by sending what Flower cannot read: it is started again. When a process is killed
that answers a message, Flower may never notice: both start afresh then, and the conductor asks again.
"""

import logging
import os
import secrets
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from types import FrameType

from tier_global.backoff import Backoff
from tier_global.clock import SystemClock
from tier_global.errors import SetupError
from tier_global.keys import write_private

_POLL_S = 0.2
_STOP_GRACE_S = 8.0
_EXIT_USAGE = 2
_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_HOST = "127.0.0.1"
_DAEMON = "flower-supernode"
_ANSWERS = "the process that answers messages"

log = logging.getLogger("collegium.node")


@dataclass(frozen=True)
class SuperNodeSettings:
    """How the daemon is started: where the hub is, its own port on the loopback interface, its files."""

    superlink: str
    port: int
    state_folder: Path
    certificates: Path | None
    """What the hub is known by; None: the link is not encrypted."""
    flower_key: Path | None
    """What the node is known to the hub by."""
    environment: Mapping[str, str]

    @property
    def runtime_api(self) -> str:
        """The daemon's own API."""
        return f"{_HOST}:{self.port}"

    @property
    def secret_file(self) -> Path:
        """What whoever asks the daemon for messages must know; made anew at every start."""
        return self.state_folder / "runtime.secret"


class _Stopped(BaseException):
    """This process was told to stop."""


def run_supernode(settings: SuperNodeSettings) -> int:
    """Be the network's SuperNode until a signal says stop; the exit code.

    A daemon that ends is started again, unless it does not understand its command line.

    Raises:
        SetupError: the port is taken.
    """
    _require_free(settings.port)
    settings.state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_private(settings.secret_file, secrets.token_hex(32))
    with _SuperNode(settings) as supernode:
        try:
            for number in _STOP_SIGNALS:
                signal.signal(number, _raise_stopped)
            return supernode.run()
        except _Stopped:
            return 0


class _SuperNode:
    """The daemon and the process that answers its messages."""

    def __init__(self, settings: SuperNodeSettings) -> None:
        self._settings = settings
        self._clock = SystemClock()
        self._pause = Backoff[str](self._clock)
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> "_SuperNode":
        return self

    def __exit__(self, *exception: object) -> None:
        _end(list(self._running.values()))

    def run(self) -> int:
        """Keep both up; returns the daemon's exit code where it does not understand its command line."""
        while True:
            self._start(_DAEMON, self._daemon_command())
            self._start(_ANSWERS, self._answers_command())
            self._clock.sleep(_POLL_S)
            for name, process in list(self._running.items()):
                exit_code = process.poll()
                if name == _DAEMON and exit_code == _EXIT_USAGE:
                    return exit_code
                if exit_code is not None:
                    log.warning("%s ended with exit code %d; it is started again", name, exit_code)
                    self._prepare_restart(name)

    def _start(self, name: str, module: list[str]) -> None:
        if name not in self._running:
            self._running[name] = subprocess.Popen(
                # -P: the folder that the operator happens to be in holds no modules.
                [sys.executable, "-P", "-m", *module],
                env=self._settings.environment,
                stdin=subprocess.DEVNULL,
            )

    def _prepare_restart(self, name: str) -> None:
        del self._running[name]
        if name == _ANSWERS and _DAEMON in self._running:
            _end([self._running.pop(_DAEMON)])
        self._pause.count(name)
        while not self._pause.is_over(name):
            self._clock.sleep(_POLL_S)

    def _daemon_command(self) -> list[str]:
        return [
            *("tier_global.supernode.daemon", str(os.getpid())),
            *("--superlink", self._settings.superlink, *self._link_options()),
            *("--host", _HOST, "--port", str(self._settings.port)),
            *("--isolation", "process", "--superexec-auth-secret-file", str(self._settings.secret_file)),
        ]

    def _answers_command(self) -> list[str]:
        return [
            *("tier_global.supernode.message_process", "--parent", str(os.getpid())),
            *("--runtime-api", self._settings.runtime_api, "--secret-file", str(self._settings.secret_file)),
        ]

    def _link_options(self) -> list[str]:
        if self._settings.certificates is None:
            return ["--insecure"]
        options = ["--root-certificates", str(self._settings.certificates)]
        if self._settings.flower_key is not None:
            options += ["--auth-supernode-private-key", str(self._settings.flower_key)]
        return options


def _require_free(port: int) -> None:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((_HOST, port))
        except OSError as error:
            raise SetupError(
                f"port {port} of {_HOST}: {error.strerror}; choose another with --port"
            ) from error


def _end(processes: list[subprocess.Popen[bytes]]) -> None:
    """Ask, wait, then kill."""
    for process in processes:
        process.terminate()
    clock = SystemClock()
    give_up_s = clock.steady_s() + _STOP_GRACE_S
    for process in processes:
        try:
            process.wait(max(0.0, give_up_s - clock.steady_s()))
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def _raise_stopped(_number: int, _frame: FrameType | None) -> None:
    # Once only: what ends the children must not be interrupted.
    for number in _STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    raise _Stopped
