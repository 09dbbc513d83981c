"""Running short-lived commands with a timeout and a log file."""

import json
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from deploy.demo.hosts import THIS_MACHINE, Host
from deploy.demo.supervisor import DemoError, DemoTimeoutError, tail


class CommandRunner:
    """Runs commands to completion and logs their output.

    Args:
        log_folder: Receives one log file per command name.
        environment: The base environment of every command.
    """

    def __init__(self, log_folder: Path, environment: Mapping[str, str]) -> None:
        self._log_folder = log_folder
        self._environment = dict(environment)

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
            DemoError: The command timed out, or failed; the message then includes the end of its log.
        """
        log_file = self._log_folder / f"{name}.log"
        with log_file.open("ab") as log:
            try:
                result = subprocess.run(
                    host.command(command),
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.PIPE,
                    stderr=log,
                    env=self._environment | dict(environment or {}),
                    timeout=timeout_s,
                    check=False,
                )
            except subprocess.TimeoutExpired as error:
                raise DemoTimeoutError(f"{name} timed out after {timeout_s:.0f} s; see {log_file}") from error
            if not secret_output:
                log.write(result.stdout)
        if result.returncode != 0:
            raise DemoError(
                f"{name} failed with exit code {result.returncode}; last lines of {log_file}:\n"
                + tail(log_file)
            )
        return result.stdout.decode()

    def run_json(
        self,
        name: str,
        command: Sequence[str | Path],
        *,
        timeout_s: float,
        environment: Mapping[str, str] | None = None,
        host: Host = THIS_MACHINE,
        secret_output: bool = False,
    ) -> Any:
        """Run a command to completion, append its output to ``NAME.log``, and parse its stdout as JSON.

        Args:
            name: Names the log file, and the command in error messages.
            command: The command line.
            timeout_s: The command is killed after this time.
            environment: Variables to add to the base environment.
            host: Where to run it.
            secret_output: Whether to keep stdout out of the log.

        Raises:
            DemoError: The command timed out or failed.
            json.JSONDecodeError: Its stdout is not JSON.
        """
        output = self.run(
            name,
            command,
            timeout_s=timeout_s,
            environment=environment,
            host=host,
            secret_output=secret_output,
        )
        return json.loads(output)
