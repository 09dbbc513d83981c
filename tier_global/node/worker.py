"""The worker process that calls the inner tier, and keeps its imports and sessions from call to call.

Unlike a thread, a worker can be killed, and whatever NVFlare leaves behind ends with it. It talks to the
network's server, so its results and errors are untrusted.
"""

import os
import re
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from types import NoneType
from typing import Generic, TypeVar

from collegium.common.system.isolation import TIMED_OUT, Fork, IsolatedCallError, IsolatedWorker, Spawn
from tier_global.errors import InnerJobError, InnerJobRefusedError, InnerJobTimeoutError

PING_TIMEOUT_S = 5.0
"""Timeout for an idle worker's response, after which it is replaced."""
_MAX_REPLY_BYTES = 1 << 20
_RULE_NAME = re.compile(r"[a-z_]{1,40}")
_NICENESS_INCREMENT = 5
"""A job that computes for minutes must not starve Flower's heartbeats, which time out after 30 s."""
_LOG_FILE = "inner.log"

Backend = TypeVar("Backend")
T = TypeVar("T")


class InnerWorker(Generic[Backend]):
    """An `IsolatedWorker` with a low priority, a log file and the inner tier's errors.

    Args:
        load: Returns the backend, in the worker. Its errors are those of the first call.
        state_folder: Receives the worker's log.
        process: The kind of child.
    """

    def __init__(self, load: Callable[[], Backend], state_folder: Path, process: Fork | Spawn) -> None:
        self._worker = IsolatedWorker(partial(_prepare, load, state_folder), process, _MAX_REPLY_BYTES)

    def start(self) -> None:
        """Start the process unless it has been started."""
        self._worker.start()

    def close(self) -> None:
        """Kill the process and its process group."""
        self._worker.close()

    def call(self, function: Callable[[Backend], T], result_type: type[T], timeout_s: float) -> T:
        """Call a picklable function of the backend in the process, and return its validated result.

        An error's message is fixed text and at most the name of a rule. The worker's words are in ``detail``.

        Raises:
            InnerJobRefusedError: A hospital's policy forbids the job.
            InnerJobTimeoutError: The job's deadline or ``timeout_s`` passed.
            InnerJobError: The call failed, the process died, or its result is invalid.
        """
        deadline_s = time.monotonic() + timeout_s
        if self._worker.is_started:
            # A process that has died or frozen since its last call must not cost this one.
            with suppress(IsolatedCallError):
                self._worker.call(_ping, NoneType, PING_TIMEOUT_S)
        try:
            return self._worker.call(partial(_run, function), result_type, deadline_s - time.monotonic())
        except IsolatedCallError as error:
            raise _to_inner_error(error) from None


def _prepare(load: Callable[[], Backend], folder: Path) -> Backend:
    os.nice(_NICENESS_INCREMENT)
    with _report_inner_errors():
        backend = load()
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    sys.stdout = sys.stderr = log = (folder / _LOG_FILE).open("a", 1, errors="backslashreplace")
    for descriptor in (1, 2):
        os.dup2(log.fileno(), descriptor)
    return backend


def _ping(_backend: object) -> None:
    pass


def _run(function: Callable[[Backend], T], backend: Backend) -> T:
    with _report_inner_errors():
        return function(backend)


@contextmanager
def _report_inner_errors() -> Iterator[None]:
    try:
        yield
    except InnerJobError as error:
        details = {"rule": error.rule} if isinstance(error, InnerJobRefusedError) else {}
        raise IsolatedCallError(error.detail, error.code, details) from error


def _to_inner_error(error: IsolatedCallError) -> InnerJobError:
    if error.code == InnerJobRefusedError.code:
        rule = error.details.get("rule", "")
        return InnerJobRefusedError(rule if _RULE_NAME.fullmatch(rule) else "unknown", str(error))
    if error.code in (InnerJobTimeoutError.code, TIMED_OUT):
        return InnerJobTimeoutError("the inner job did not finish before its deadline", str(error))
    return InnerJobError("the inner job failed", str(error))
