"""Running functions in a child process, which can be killed and takes its memory and threads with it.

`call_isolated` makes one call. An `IsolatedWorker` keeps its process, with its imports and sessions, from
call to call. The child is a `Fork` or a `Spawn`. Either leads a process group, and dies with its parent.

The child trusts its parent, whose calls arrive as pickles. The parent does not trust the child, which may be
sandboxed or another user's: results and errors come back as validated JSON of limited size.

Example:
    size = call_isolated(partial(os.path.getsize, file), int, Spawn("size"), timeout_s=60)
"""

import gc
import operator
import os
import pickle
import signal
import socket
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Mapping
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from types import GenericAlias
from typing import IO, Any, Generic, NoReturn, TypeVar

from pydantic import BaseModel, ConfigDict, TypeAdapter, ValidationError

from collegium.common.system import forking
from collegium.common.system.processes import die_with_parent
from collegium.common.system.sandbox import Sandbox

TIMED_OUT, KILLED, CRASHED, INVALID_RESULT = "timed_out", "killed", "crashed", "invalid_result"
"""The codes of an `IsolatedCallError` that the function has not raised itself."""
_MAX_REPLY_BYTES = 64 << 20
_CHUNK_BYTES = 1 << 16
_BYTES_AS_TEXT = ConfigDict(ser_json_bytes="base64", val_json_bytes="base64")

Target = TypeVar("Target")
T = TypeVar("T")


class IsolatedCallError(Exception):
    """A call in a child has failed. A function raises it to report a failure that its caller expects.

    In the parent, all of its content is the child's claim.

    Args:
        message: The cause.
        code: A stable identifier.
        details: More facts for the caller.
    """

    def __init__(self, message: str, code: str, details: Mapping[str, str] | None = None) -> None:
        super().__init__(message)
        self.code, self.details = code, dict(details or {})


@dataclass(frozen=True)
class Fork:
    """A copy of this process. It has its sandbox and all of its memory, so fork before reading a key.

    Its work must not need a lock that another thread of this process may hold.
    """

    keeps_files: bool = False
    """Whether it keeps the open files other than stderr, and with them their locks."""


@dataclass(frozen=True)
class Spawn:
    """A new Python program with a `TMPDIR` of its own. It has none of this process's memory."""

    label: str
    """The end of its command line, for `ps`."""
    environment: Mapping[str, str] | None = None
    """The complete environment; None inherits this process's."""
    sandbox: Sandbox | None = None
    """The process's sandbox profile. It may always access its `TMPDIR`."""
    output: IO[bytes] | None = None
    """Receives its stdout and stderr; None inherits this process's."""


class _Reply(BaseModel):
    """A call's result as JSON or, with a code, its error."""

    result: str = ""
    code: str | None = None
    message: str = ""
    details: dict[str, str] = {}


def call_isolated(
    function: Callable[[], T], result_type: type[T], process: Fork | Spawn, timeout_s: float
) -> T:
    """Call a function in a new child, which is killed afterwards, and return its validated result.

    Args:
        function: For a `Spawn` it must be picklable, as a `functools.partial` of a module's function is.
        result_type: The type of its result.
        process: The kind of child.
        timeout_s: When to give up.

    Raises:
        IsolatedCallError: The call failed or timed out, the child died, or its result is invalid.
    """
    with closing(IsolatedWorker(partial(_return, function), process)) as worker:
        return worker.call(operator.call, result_type, timeout_s)


class IsolatedWorker(Generic[Target]):
    """A child that runs one call at a time. If a call fails, the next one gets a new child. Not thread-safe.

    The thread that starts the child must outlive it.

    Args:
        prepare: Runs in each child before its first call, and returns the argument of all calls. For a
            `Spawn` it must be picklable.
        process: The kind of child.
        max_reply_bytes: The limit on a result or an error, as JSON.
    """

    def __init__(
        self, prepare: Callable[[], Target], process: Fork | Spawn, max_reply_bytes: int = _MAX_REPLY_BYTES
    ) -> None:
        self._prepare, self._process, self._max_reply_bytes = prepare, process, max_reply_bytes
        self._resources, self._exit_code = ExitStack(), 0
        self._connection: socket.socket | None = None

    @property
    def is_started(self) -> bool:
        """Whether there is a child. It may have died since its last call."""
        return self._connection is not None

    def start(self) -> socket.socket:
        """Start the child unless it has been started, and return the connection to it."""
        if self._connection is None:
            ours, theirs = socket.socketpair()
            with theirs:
                self._resources.enter_context(ours)
                if isinstance(self._process, Fork):
                    self._fork(self._process, ours, theirs)
                else:
                    self._spawn(self._process, theirs)
            self._connection = ours
        return self._connection

    def close(self) -> None:
        """Kill the child and its process group."""
        self._connection = None
        self._resources.close()

    def call(self, function: Callable[[Target], T], result_type: type[T], timeout_s: float) -> T:
        """Like `call_isolated`, for a picklable function that takes the result of `prepare`."""
        deadline_s = time.monotonic() + timeout_s
        prepare = self._prepare if isinstance(self._process, Spawn) and not self.is_started else None
        try:
            request = pickle.dumps((prepare, function, result_type))
            reply = _Reply.model_validate_json(self._exchange(request, deadline_s))
            if reply.code is not None:
                raise IsolatedCallError(reply.message, reply.code, reply.details)
            return _build_adapter(result_type).validate_json(reply.result)[0]
        except BaseException as error:
            self.close()
            if isinstance(error, TimeoutError):
                raise IsolatedCallError("the process did not respond in time", TIMED_OUT) from None
            if isinstance(error, ConnectionError) and self._exit_code < 0:
                raise IsolatedCallError("the process died; it may have run out of memory", KILLED) from None
            if isinstance(error, ConnectionError):
                raise IsolatedCallError(f"the process exited with code {self._exit_code}", CRASHED) from None
            if isinstance(error, ValidationError):
                raise IsolatedCallError("the process's result is invalid", INVALID_RESULT) from None
            raise

    def _exchange(self, request: bytes, deadline_s: float) -> bytearray:
        connection, line = self.start(), bytearray()
        _set_deadline(connection, deadline_s)
        connection.sendall(request)
        while not line.endswith(b"\n") and (room := self._max_reply_bytes - len(line)):
            _set_deadline(connection, deadline_s)
            if not (chunk := connection.recv(min(room, _CHUNK_BYTES))):
                raise ConnectionError
            line += chunk
        return line

    def _fork(self, process: Fork, ours: socket.socket, theirs: socket.socket) -> None:
        parent = os.getpid()
        _flush_output()
        if (child := os.fork()) == 0:
            try:
                os.setsid()
                ours.close()
                if not process.keeps_files:
                    _release_files(keep=theirs.fileno())
                serve(theirs, parent, self._prepare)
            finally:
                # Never return into the caller's code, whose clean-up belongs to the parent.
                os._exit(1)
        self._resources.callback(self._kill, child, partial(_wait, child))

    def _spawn(self, process: Spawn, theirs: socket.socket) -> None:
        scratch = self._resources.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
        command = [sys.executable, "-P", "-m", f"{__package__}.spawned", str(os.getpid()), process.label]
        if (sandbox := process.sandbox) is not None:
            command = replace(sandbox, write=(*sandbox.write, Path(scratch))).command(command)
        child = forking.popen(
            command,
            stdin=theirs.fileno(),
            stdout=process.output,
            stderr=process.output,
            env={**(os.environ if process.environment is None else process.environment), "TMPDIR": scratch},
            start_new_session=True,
        )
        self._resources.callback(self._kill, child.pid, child.wait)

    def _kill(self, child: int, wait: Callable[[], int]) -> None:
        # An unreaped process keeps its PID, so the signals cannot hit an unrelated process.
        os.kill(child, signal.SIGKILL)
        with suppress(ProcessLookupError):  # It had not created its group yet.
            os.killpg(child, signal.SIGKILL)
        self._exit_code = wait()


def serve(connection: socket.socket, parent: int, prepare: Callable[[], object] | None) -> NoReturn:
    """Run the calls of an `IsolatedWorker`, in its child, until the connection closes.

    Args:
        connection: The child's end of the connection.
        parent: The PID of the process with the worker.
        prepare: The worker's; None if it arrives with the first call.
    """
    die_with_parent(parent, signal.SIGKILL)
    # A garbage collection in a fork would otherwise visit, and so copy, everything that is imported.
    gc.freeze()
    calls, target = connection.makefile("rb"), None
    while calls.peek(1):
        sent_prepare, function, result_type = pickle.load(calls)  # noqa: S301
        try:
            if (prepare := sent_prepare or prepare) is not None:
                target, prepare = prepare(), None
                gc.freeze()
            result = _build_adapter(result_type).dump_json((function(target),), by_alias=True)
            reply = _Reply(result=result.decode())
        except IsolatedCallError as error:
            reply = _Reply(code=error.code, message=_to_utf8(str(error)), details=error.details)
        except Exception as error:  # The parent reports it.
            with suppress(OSError):  # The cause may be a full disk.
                traceback.print_exc()
            reply = _Reply(code=CRASHED, message=_to_utf8(f"{type(error).__name__}: {error}"))
        _flush_output()
        connection.sendall(reply.model_dump_json().encode() + b"\n")
        # NVFlare leaves chunks of adapters in reference cycles, and an idle process never collects those.
        gc.collect()
    # Libraries' threads would delay an ordinary exit.
    os._exit(0)


def _wait(child: int) -> int:
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def _return(value: T) -> T:
    return value


def _build_adapter(result_type: type[T]) -> TypeAdapter[tuple[T]]:
    # Wrapped in a tuple, because TypeAdapter accepts no config for a bare model or dataclass.
    wrapped: Any = GenericAlias(tuple, (result_type,))
    return TypeAdapter(wrapped, config=_BYTES_AS_TEXT)


def _to_utf8(message: str) -> str:
    """Escape what JSON cannot hold, such as the undecodable bytes of a file's name."""
    return message.encode(errors="backslashreplace").decode()


def _flush_output() -> None:
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError):
            stream.flush()


def _release_files(keep: int) -> None:
    """Point inherited descriptors at /dev/null."""
    nothing = os.open(os.devnull, os.O_RDWR)
    for descriptor in {int(each.name) for each in Path("/proc/self/fd").iterdir()} - {2, keep}:
        os.dup2(nothing, descriptor)


def _set_deadline(connection: socket.socket, deadline_s: float) -> None:
    if (left_s := deadline_s - time.monotonic()) <= 0:
        raise TimeoutError
    connection.settimeout(left_s)
