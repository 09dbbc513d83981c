"""Starts daemons, waits until each is ready, notices when one dies, and stops them all.

Each daemon has its own log. Children of children are the process tree's matter
(``collegium.system.processes``): every daemon is started inside the launcher's tree.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from collegium.system.supervisor import Child, Isolation, Program, stop_children
from deploy.demo.hosts import THIS_MACHINE, Host

POLL_S = 0.1
STOP_GRACE_S = 10.0
TAIL_LINES = 15


class DemoError(Exception):
    """The launcher cannot go on; the message says why."""


class DaemonExitedError(DemoError):
    """A daemon ended that should run; the message names it and shows the end of its log."""


class Supervisor:
    """The daemons of one launcher, in the order they were started."""

    def __init__(self, log_folder: Path, environment: Mapping[str, str]) -> None:
        self._log_folder = log_folder
        self._environment = dict(environment)
        self._daemons: list[Child] = []

    def start(
        self,
        name: str,
        command: Sequence[str | Path],
        *,
        ready: Callable[[], bool],
        timeout_s: float,
        environment: Mapping[str, str] | None = None,
        host: Host = THIS_MACHINE,
    ) -> None:
        """Start a daemon and wait until ``ready()``.

        Raises:
            DaemonExitedError: it, or another daemon, ended meanwhile.
            LauncherError: it was not ready in time.
        """
        self.launch(name, command, environment=environment, host=host)
        self.wait_for(ready, f"{name} to be ready", timeout_s)

    def launch(
        self,
        name: str,
        command: Sequence[str | Path],
        *,
        environment: Mapping[str, str] | None = None,
        host: Host = THIS_MACHINE,
    ) -> None:
        """Start a daemon without waiting for it."""
        program = Program(
            name,
            host.command(command),
            environment=self._environment | dict(environment or {}),
            log_file=self._log_file(name),
            isolation=Isolation.GROUP,
            stop_grace_s=STOP_GRACE_S,
        )
        self._daemons.append(Child(program))

    def wait_for(
        self, condition: Callable[[], bool], description: str, timeout_s: float, *, poll_s: float = POLL_S
    ) -> None:
        """Wait until a condition holds while every daemon lives.

        Raises:
            DaemonExitedError: a daemon ended meanwhile.
            LauncherError: the condition did not hold in time.
        """
        deadline_s = time.monotonic() + timeout_s
        while not condition():
            self.check()
            if time.monotonic() > deadline_s:
                raise DemoError(f"waited {timeout_s:.0f} s in vain for {description}")
            time.sleep(poll_s)

    def check(self) -> None:
        """Raise ``DaemonExitedError`` if a daemon has ended."""
        for daemon in self._daemons:
            exit_code = daemon.process.poll()
            if exit_code is not None:
                log_file = self._log_file(daemon.program.name)
                raise DaemonExitedError(
                    f"{daemon.program.name} ended with exit code {exit_code}; the end of {log_file}:\n"
                    + tail(log_file)
                )

    def processes(self) -> Mapping[str, int]:
        """Name → process id of every daemon."""
        return {daemon.program.name: daemon.process.pid for daemon in self._daemons}

    def stop(self) -> None:
        """Stop all daemons, the last started first: ask, wait, then kill."""
        stop_children(self._daemons[::-1])
        self._daemons.clear()

    def _log_file(self, name: str) -> Path:
        return self._log_folder / f"{name}.log"


def tail(log_file: Path, lines: int = TAIL_LINES) -> str:
    """The last lines of a log."""
    return "\n".join(log_file.read_text(errors="replace").splitlines()[-lines:])
