"""A worker process that calls the inner tier, and keeps its imports and sessions from call to call.

Unlike a thread, a worker can be killed, and whatever NVFlare leaves behind ends with it. It trusts its
parent, whose calls arrive as pickles. But it talks to the network's server, so its results are untrusted:
they come back as JSON of limited size.
"""

import gc
import os
import pickle
import re
import signal
import socket
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import cache
from pathlib import Path
from types import NoneType
from typing import Any, Generic, NoReturn, TypeVar

from pydantic import BaseModel, TypeAdapter, ValidationError

from collegium.common.system.processes import die_with_parent
from tier_global.errors import InnerJobError, InnerJobRefusedError, InnerJobTimeoutError

PING_TIMEOUT_S = 5.0
"""Timeout for an idle worker's response, after which it is replaced."""
_MAX_REPLY_BYTES = 1 << 20
_RULE_NAME = re.compile(r"[a-z_]{1,40}")
_NICENESS_INCREMENT = 5
"""A job that computes for minutes must not starve Flower's heartbeats, which time out after 30 s."""
_LOG_FILE = "inner.log"
_FAILED = "the inner job failed"
_DIED = "the inner job's process died; it may have run out of memory"
_TOO_LATE = "the inner job did not finish before its deadline"

Backend = TypeVar("Backend")
T = TypeVar("T")


class _Reply(BaseModel):
    """A call's result as JSON, or its error. Only ``code`` and ``rule`` may be sent to the hub."""

    result: str = ""
    code: str | None = None
    rule: str = ""
    detail: str = ""


class Worker(Generic[Backend]):
    """A process that runs one call at a time. If a call fails, the next one gets a new process.

    Args:
        launch: Given a connection, runs a process that calls `serve` with it, and kills that afterwards.
    """

    def __init__(self, launch: Callable[[socket.socket], AbstractContextManager[None]]) -> None:
        self._launch, self._running = launch, ExitStack()
        self._connection: socket.socket | None = None

    def start(self) -> socket.socket:
        """Start the process unless it has been started, and return the connection to it."""
        if self._connection is None:
            ours, theirs = socket.socketpair()
            with theirs:
                self._running.enter_context(ours)
                self._running.enter_context(self._launch(theirs))
            self._connection = ours
        return self._connection

    def close(self) -> None:
        """Kill the process and its process group."""
        self._connection = None
        self._running.close()

    def call(self, function: Callable[[Backend], T], result_type: type[T], timeout_s: float) -> T:
        """Call a function of the backend in the process, and return its validated result.

        An error's message is fixed text and at most the name of a rule. The worker's words are in ``detail``.

        Args:
            function: Must be picklable, as a `functools.partial` of a module's function is.
            result_type: The type of its result.
            timeout_s: When to kill the process.

        Raises:
            InnerJobRefusedError: A hospital's policy forbids the job.
            InnerJobTimeoutError: The job's deadline or ``timeout_s`` passed.
            InnerJobError: The call failed, the process died, or its result is invalid.
        """
        deadline_s = time.monotonic() + timeout_s
        if self._connection is not None:
            # A process that has died or frozen since its last call must not cost this one.
            with suppress(InnerJobError):
                self._call(_ping, NoneType, time.monotonic() + PING_TIMEOUT_S)
        return self._call(function, result_type, deadline_s)

    def _call(self, function: Callable[[Backend], T], result_type: type[T], deadline_s: float) -> T:
        try:
            return _request(self.start(), pickle.dumps((function, result_type)), result_type, deadline_s)
        except BaseException:
            self.close()
            raise


@contextmanager
def launch_fork(backend: object, state_folder: Path, connection: socket.socket) -> Iterator[None]:
    """Run a worker as a fork during the block. It has this process's sandbox, and its memory with any key.

    Args:
        backend: What its calls get. It must not need a lock that another thread of this process may hold.
        state_folder: Receives the worker's log.
        connection: The worker's end of its connection.
    """
    parent = os.getpid()
    if (child := os.fork()) == 0:
        try:
            os.setsid()
            serve(connection, parent, lambda: (backend, state_folder))
        finally:
            # Never return into the caller's code, whose clean-up belongs to the parent.
            os._exit(1)
    try:
        yield
    finally:
        # An unreaped process keeps its PID, so the signals cannot hit an unrelated process.
        os.kill(child, signal.SIGKILL)
        with suppress(ProcessLookupError):  # It had not created its group yet.
            os.killpg(child, signal.SIGKILL)
        os.waitpid(child, 0)


def serve(connection: socket.socket, parent: int, prepare: Callable[[], tuple[object, Path]]) -> NoReturn:
    """Run the calls of a `Worker` until it closes the connection or its process dies.

    Args:
        connection: The worker's end of the connection.
        parent: The PID of the process with the `Worker`.
        prepare: Returns the backend and the folder for its log. Its errors are those of the first call.
    """
    die_with_parent(parent, signal.SIGKILL)
    os.nice(_NICENESS_INCREMENT)
    _release_files(keep=connection.fileno())
    # A garbage collection in a fork would otherwise visit, and so copy, everything that is imported.
    gc.freeze()

    @cache
    def get_backend() -> object:
        backend, folder = prepare()
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        sys.stdout = sys.stderr = log = (folder / _LOG_FILE).open("a", 1, errors="backslashreplace")
        for descriptor in (1, 2):
            os.dup2(log.fileno(), descriptor)
        return backend

    calls = connection.makefile("rb")
    while calls.peek(1):
        function, result_type = pickle.load(calls)  # noqa: S301
        connection.sendall(_run(function, get_backend, result_type).model_dump_json().encode() + b"\n")
        # NVFlare leaves chunks of adapters in reference cycles, and an idle process never collects those.
        gc.collect()
    # NVFlare's threads would delay an ordinary exit.
    os._exit(0)


def _release_files(keep: int) -> None:
    """Point inherited descriptors at /dev/null. A fork would otherwise hold its parent's locks for good."""
    nothing = os.open(os.devnull, os.O_RDWR)
    for descriptor in {int(each.name) for each in Path("/proc/self/fd").iterdir()} - {2, keep}:
        os.dup2(nothing, descriptor)


def _ping(_backend: object) -> None:
    pass


def _run(function: Callable[[Any], T], get_backend: Callable[[], object], result_type: type[T]) -> _Reply:
    try:
        result = function(get_backend())
        return _Reply(result=TypeAdapter(result_type).dump_json(result, by_alias=True).decode())
    except InnerJobRefusedError as error:
        return _Reply(code=error.code, rule=error.rule, detail=error.detail)
    except InnerJobError as error:
        return _Reply(code=error.code, detail=error.detail)
    except Exception as error:  # The parent reports it.
        with suppress(OSError):  # The cause may be a full disk.
            traceback.print_exc()
        return _Reply(code=InnerJobError.code, detail=f"{type(error).__name__}: {error}")


def _request(connection: socket.socket, call: bytes, result_type: type[T], deadline_s: float) -> T:
    try:
        _set_deadline(connection, deadline_s)
        connection.sendall(call)
        reply = _Reply.model_validate_json(_read_line(connection, deadline_s))
        if reply.code is None:
            return TypeAdapter(result_type).validate_json(reply.result)
    except TimeoutError:
        raise InnerJobTimeoutError(_TOO_LATE) from None
    except ConnectionError:
        raise InnerJobError(_FAILED, _DIED) from None
    except ValidationError:
        raise InnerJobError("the inner job's result is invalid") from None
    if reply.code == InnerJobRefusedError.code:
        raise InnerJobRefusedError(
            reply.rule if _RULE_NAME.fullmatch(reply.rule) else "unknown", reply.detail
        )
    if reply.code == InnerJobTimeoutError.code:
        raise InnerJobTimeoutError(_TOO_LATE, reply.detail)
    raise InnerJobError(_FAILED, reply.detail)


def _read_line(connection: socket.socket, deadline_s: float) -> bytes:
    line = b""
    while not line.endswith(b"\n") and len(line) < _MAX_REPLY_BYTES:
        _set_deadline(connection, deadline_s)
        if not (chunk := connection.recv(_MAX_REPLY_BYTES - len(line))):
            raise ConnectionError
        line += chunk
    return line


def _set_deadline(connection: socket.socket, deadline_s: float) -> None:
    if (left_s := deadline_s - time.monotonic()) <= 0:
        raise TimeoutError
    connection.settimeout(left_s)
