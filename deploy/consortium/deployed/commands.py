"""Running short-lived commands with a timeout and a log file."""

import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from collegium.system.warm_process import WarmProcess
from deploy.consortium.deployed.hosts import THIS_MACHINE, Host
from deploy.consortium.deployed.supervisor import ConsortiumError, ConsortiumTimeoutError, tail

_COLLEGIUM = str(Path(sys.executable).with_name("collegium"))


class CommandRunner:
    """Runs commands to completion and logs their output. Thread-safe.

    `collegium` commands for this machine take turns in one process, which imports their libraries only once.

    Args:
        log_folder: Receives one log file per command name.
        environment: The base environment of every command.
    """

    def __init__(self, log_folder: Path, environment: Mapping[str, str]) -> None:
        self._log_folder = log_folder
        self._environment = dict(environment)
        self._process = WarmProcess()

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
        log_file = self._log_folder / f"{name}.log"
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
            raise ConsortiumError(
                f"{name} failed with exit code {exit_code}; last lines of {log_file}:\n" + tail(log_file)
            )
        return stdout.decode()

    def close(self) -> None:
        """Kill the shared process, which fails a running command. A later command starts a new one."""
        self._process.close()

    def _execute(
        self, command: list[str], environment: dict[str, str], log_file: Path, timeout_s: float
    ) -> tuple[int, bytes]:
        """Return a command's exit code and stdout, or raise ``subprocess.TimeoutExpired``."""
        if command[0] == _COLLEGIUM:
            exit_code, stdout = self._process.run(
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
