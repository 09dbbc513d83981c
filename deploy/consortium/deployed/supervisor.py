"""Starting, watching and stopping the run's daemons.

Each daemon has its own log, and none is restarted. The daemons' descendants are cleaned up by the run's
``ProcessTree`` (``collegium.system.processes``).
"""

import os
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from collegium.cli.exit_codes import ExitCode
from collegium.cli.output import CommandError
from collegium.system.processes import MARK_VARIABLE, ProcessTree
from collegium.system.supervisor import Child, Isolation, Program, stop_children
from deploy.consortium.deployed.hosts import THIS_MACHINE, Host

POLL_S = 0.25
STOP_GRACE_S = 10.0
TAIL_LINES = 15


class ConsortiumError(CommandError):
    """The run cannot continue."""


class ConsortiumTimeoutError(ConsortiumError):
    """A step of the run did not finish in time."""

    def __init__(self, message: str) -> None:
        super().__init__(message, code="timed_out", exit_code=ExitCode.TIMED_OUT)


class DaemonExitedError(ConsortiumError):
    """A daemon exited unexpectedly; the message names it and includes the end of its log."""


class Supervisor:
    """The daemons of one run.

    Args:
        log_folder: Receives one log file per daemon.
        environment: The base environment of every daemon.
    """

    def __init__(self, log_folder: Path, environment: Mapping[str, str]) -> None:
        self._log_folder = log_folder
        self._environment = dict(environment)
        self._daemons: list[Child] = []

    def launch(
        self,
        name: str,
        command: Sequence[str | Path],
        *,
        environment: Mapping[str, str] | None = None,
        host: Host = THIS_MACHINE,
    ) -> None:
        """Start a daemon without waiting for it.

        Args:
            name: Names the log file, and the daemon in error messages.
            command: The command line.
            environment: Variables to add to the base environment.
            host: Where to run it.
        """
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
        """Poll a condition until it holds, checking that all daemons are still running.

        Args:
            condition: Returns True when the wait is over.
            description: Completes "waiting for ..." in the error message.
            timeout_s: How long to wait.
            poll_s: The interval between polls.

        Raises:
            DaemonExitedError: A daemon exited while waiting.
            ConsortiumTimeoutError: The condition did not hold in time.
        """
        deadline_s = time.monotonic() + timeout_s
        while not condition():
            self.check()
            if time.monotonic() > deadline_s:
                raise ConsortiumTimeoutError(
                    f"timed out after {timeout_s:.0f} s waiting for {description}; see {self._log_folder}"
                )
            time.sleep(poll_s)

    def check(self) -> None:
        """Raise ``DaemonExitedError`` if a daemon has exited."""
        for daemon in self._daemons:
            exit_code = daemon.process.poll()
            if exit_code is not None:
                log_file = self._log_file(daemon.program.name)
                raise DaemonExitedError(
                    f"{daemon.program.name} exited with code {exit_code}; last lines of {log_file}:\n"
                    + tail(log_file)
                )

    def processes(self) -> Mapping[str, int]:
        """Return each daemon's process id, by name."""
        return {daemon.program.name: daemon.process.pid for daemon in self._daemons}

    def stop(self) -> None:
        """Stop all daemons in reverse order: SIGTERM, then SIGKILL after a grace period."""
        stop_children(self._daemons[::-1])
        self._daemons.clear()

    def _log_file(self, name: str) -> Path:
        return self._log_folder / f"{name}.log"


@contextmanager
def contain_processes() -> Iterator[None]:
    """Stop every process that is started during the block when it ends, or when this process is killed."""
    outer_mark = os.environ.get(MARK_VARIABLE)
    with ProcessTree.create(grace_seconds=5.0) as tree:
        tree.mark_children()
        try:
            yield
        finally:
            del os.environ[MARK_VARIABLE]
            if outer_mark is not None:
                os.environ[MARK_VARIABLE] = outer_mark


def tail(log_file: Path, lines: int = TAIL_LINES) -> str:
    """Return the last lines of a log file."""
    return "\n".join(log_file.read_text(errors="replace").splitlines()[-lines:])
