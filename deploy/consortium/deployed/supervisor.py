"""Starting, watching and stopping the run's daemons, and running its short-lived commands.

Each daemon has its own log, and none is restarted. The daemons' descendants are cleaned up by the run's
``ProcessTree`` (``collegium.system.processes``).
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from collegium.cli.exit_codes import ExitCode
from collegium.cli.output import CommandError
from collegium.system.processes import MARK_VARIABLE, ProcessTree
from collegium.system.supervisor import Child, Isolation, Program, stop_children
from collegium.system.warm_process import WarmProcess
from deploy.consortium.deployed.hosts import THIS_MACHINE, Host

POLL_S = 0.25
STOP_GRACE_S = 10.0
TAIL_LINES = 15
_COLLEGIUM = str(Path(sys.executable).with_name("collegium"))


class ConsortiumError(CommandError):
    """The run cannot continue."""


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
        self.warm_process = WarmProcess()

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

        `collegium` commands for this machine take turns in one process, which imports libraries only once.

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
        log_file = self._log_file(name)
        try:
            exit_code, stdout = self._execute(
                host.command(command), self._environment | dict(environment or {}), log_file, timeout_s
            )
        except subprocess.TimeoutExpired as error:
            raise ConsortiumTimeoutError(
                f"{name} timed out after {timeout_s:.0f} s; see {log_file}"
            ) from error
        with log_file.open("ab") as log:
            log.write(b"" if secret_output else stdout)
        if exit_code != 0:
            raise ConsortiumError(f"{name} failed with exit code {exit_code}; {self._quote_log(name)}")
        return stdout.decode()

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
        """Kill the commands' shared process, and stop the daemons in reverse order: SIGTERM, then SIGKILL."""
        self.warm_process.close()
        stop_children(self._daemons[::-1])
        self._daemons.clear()

    def _execute(
        self, command: list[str], environment: dict[str, str], log_file: Path, timeout_s: float
    ) -> tuple[int, bytes]:
        """Return a command's exit code and stdout, or raise ``subprocess.TimeoutExpired``."""
        if command[0] == _COLLEGIUM:
            exit_code, stdout = self.warm_process.run(
                "collegium.cli.main:main", command[1:], environment, log_file, timeout_s
            )
            return exit_code, stdout.encode()
        with log_file.open("ab") as log:
            result = subprocess.run(
                command,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                env=environment,
                timeout=timeout_s,
                check=False,
            )
        return result.returncode, result.stdout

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
