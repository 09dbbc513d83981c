"""A subprocess that runs Python commands one after another, so that their libraries are imported only once.

The commands are not isolated from each other, and all run with the user and working directory of the first.
The subprocess reads one JSON request per line, writes one JSON result per line, and exits with its stdin.
"""

import io
import json
import os
import pkgutil
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import redirect_stdout, suppress
from multiprocessing.connection import wait
from pathlib import Path

from collegium.system.garbage_collection import reduce_full_collections


class WarmProcess:
    """Runs command-line entry points in one interpreter, which starts on first use. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._process: subprocess.Popen[bytes] | None = None

    def run(
        self,
        entry_point: str,
        arguments: Sequence[str],
        environment: Mapping[str, str],
        log_file: Path,
        timeout_s: float,
    ) -> tuple[int, str]:
        """Run a command, and return its exit code and stdout. An uncaught exception ends the interpreter.

        Args:
            entry_point: The function to call, as ``module:name``.
            arguments: Its ``sys.argv[1:]``.
            environment: Its complete environment. A library that reads a variable on import keeps that value.
            log_file: Its stderr is appended to this file.
            timeout_s: The interpreter is killed after this time.

        Raises:
            subprocess.TimeoutExpired: The command did not finish in time.
        """
        request = json.dumps([entry_point, list(arguments), dict(environment), str(log_file)])
        with self._lock:
            process = self._process = self._process or subprocess.Popen(
                [sys.executable, "-P", "-m", __name__],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                env=environment,
            )
            assert process.stdin is not None
            assert process.stdout is not None
            with suppress(BrokenPipeError):  # reported below, with the exit code
                process.stdin.write(request.encode() + b"\n")
                process.stdin.flush()
            if not wait([process.stdout.fileno()], timeout_s):
                self._discard_process()
                raise subprocess.TimeoutExpired(entry_point, timeout_s)
            if not (line := process.stdout.readline()):
                self._discard_process()
                return process.returncode or 1, ""
        exit_code, stdout = json.loads(line)
        return exit_code, stdout

    def close(self) -> None:
        """Kill the interpreter, which fails a running command. A later command starts a new one."""
        if (process := self._process) is not None:
            process.kill()
        with self._lock:
            self._discard_process()

    def _discard_process(self) -> None:
        # Forget it first: after Ctrl-C inside `communicate`, calling that again can raise or hang.
        process, self._process = self._process, None
        if process is not None:
            process.kill()
            process.communicate()


def _serve() -> None:
    """Run the commands that arrive on stdin."""
    requests, results = os.fdopen(os.dup(0)), os.fdopen(os.dup(1), "w", buffering=1)
    with open(os.devnull) as nothing:
        os.dup2(nothing.fileno(), 0)
    for line in requests:
        with redirect_stdout(io.StringIO()) as stdout:
            exit_code = _run(*json.loads(line))
        sys.stderr.flush()
        results.write(json.dumps([exit_code, stdout.getvalue()]) + "\n")


def _run(entry_point: str, arguments: list[str], environment: dict[str, str], log_file: str) -> int:
    with open(log_file, "ab") as log:
        for descriptor in (1, 2):
            os.dup2(log.fileno(), descriptor)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv[1:] = arguments
    try:
        pkgutil.resolve_name(entry_point)()
    except SystemExit as ended:
        if isinstance(ended.code, str):
            sys.stderr.write(ended.code + "\n")
            return 1
        return ended.code or 0
    return 0


if __name__ == "__main__":
    reduce_full_collections()
    _serve()
