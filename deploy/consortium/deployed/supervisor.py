"""Starting, watching and stopping the run's daemons, and running its short-lived commands.

Each daemon has its own log, and none is restarted. The daemons' descendants are cleaned up by the run's
``ProcessTree`` (``collegium.common.system.processes``).
"""

import os
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError
from collegium.common.system import forking
from collegium.common.system.processes import MARK_VARIABLE, ProcessTree
from collegium.common.system.supervisor import Child, Isolation, Program, stop_children
from deploy.consortium.deployed.hosts import THIS_MACHINE, Host
from deploy.consortium.deployed.preload import list_modules

POLL_S = 0.25
STOP_GRACE_S = 10.0
TAIL_LINES = 15
_FORK_SERVER_ENVIRONMENT = {
    # Read when the process starts, so a fork cannot choose its own.
    "GLIBC_TUNABLES": f"glibc.malloc.arena_max=1:glibc.malloc.mmap_threshold={32 << 20}"
    f":glibc.malloc.trim_threshold={32 << 20}",
    "OMP_NUM_THREADS": "1",
}


class ConsortiumError(CommandError):
    """The run cannot continue."""


class CommandRefusedError(ConsortiumError):
    """A command of the run was refused, for example by a hospital's policy."""


class ConsortiumTimeoutError(ConsortiumError):
    """A step of the run did not finish in time."""

    def __init__(self, message: str) -> None:
        super().__init__(message, code="timed_out", exit_code=ExitCode.TIMED_OUT)


class DaemonExitedError(ConsortiumError):
    """A daemon exited unexpectedly; the message names it and includes the end of its log."""


class Supervisor:
    """The daemons and commands of one run.

    Args:
        log_folder: Receives one log file per daemon or command name.
        environment: The base environment of every process.
    """

    def __init__(self, log_folder: Path, environment: Mapping[str, str]) -> None:
        self._log_folder = log_folder
        self._environment = dict(environment)
        self._daemons: list[Child] = []
        self._fork_server = ExitStack()

    def share_imports(self, *, trains: bool) -> None:
        """Import the libraries once, in the background, and from now on start Python processes as forks."""
        with self._log_file("fork-server").open("ab") as log:
            environment = self._environment | _FORK_SERVER_ENVIRONMENT
            self._fork_server.enter_context(
                forking.fork_server(list_modules(trains=trains), environment, log)
            )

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

    def run(
        self,
        name: str,
        command: Sequence[str | Path],
        *,
        timeout_s: float,
        environment: Mapping[str, str] | None = None,
        host: Host = THIS_MACHINE,
        secret_output: bool = False,
    ) -> str:
        """Run a command to completion, append its output to ``NAME.log``, and return its stdout.

        Args:
            name: Names the log file, and the command in error messages.
            command: The command line.
            timeout_s: The command is killed after this time.
            environment: Variables to add to the base environment.
            host: Where to run it.
            secret_output: Whether to keep stdout out of the log.

        Raises:
            ConsortiumError: The command timed out, or failed; the message then includes the end of its log.
        """
        log_file, variables = self._log_file(name), self._environment | dict(environment or {})
        with log_file.open("ab") as log:
            try:
                done = forking.run(host.command(command), timeout_s, env=variables, stderr=log)
            except subprocess.TimeoutExpired as error:
                raise ConsortiumTimeoutError(
                    f"{name} timed out after {timeout_s:.0f} s; see {log_file}"
                ) from error
            log.write(b"" if secret_output else done.stdout)
        if done.returncode != 0:
            kind = CommandRefusedError if done.returncode == ExitCode.REFUSED else ConsortiumError
            raise kind(f"{name} failed with exit code {done.returncode}; {self._quote_log(name)}")
        return done.stdout.decode()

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
                name = daemon.program.name
                raise DaemonExitedError(f"{name} exited with code {exit_code}; {self._quote_log(name)}")

    def processes(self) -> Mapping[str, int]:
        """Return each daemon's process id, by name."""
        return {daemon.program.name: daemon.process.pid for daemon in self._daemons}

    def stop(self) -> None:
        """Stop the daemons in reverse order, with SIGTERM and then SIGKILL, and the fork server."""
        with self._fork_server:
            stop_children(self._daemons[::-1])
        self._daemons.clear()

    def _quote_log(self, name: str) -> str:
        lines = self._log_file(name).read_text(errors="replace").splitlines()[-TAIL_LINES:]
        return f"last lines of {self._log_file(name)}:\n" + "\n".join(lines)

    def _log_file(self, name: str) -> Path:
        return self._log_folder / f"{name}.log"


@contextmanager
def contain_processes() -> Iterator[None]:
    """Stop every process that is started during the block when it ends, or when this process is killed."""
    outer_mark = os.environ.get(MARK_VARIABLE)
    with ProcessTree(grace_seconds=5.0) as tree:
        tree.mark_children()
        try:
            yield
        finally:
            del os.environ[MARK_VARIABLE]
            if outer_mark is not None:
                os.environ[MARK_VARIABLE] = outer_mark
