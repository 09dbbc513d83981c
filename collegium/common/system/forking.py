"""Starting Python subprocesses by forking a server that has already imported their libraries.

A fork starts in milliseconds, and shares the libraries' memory with its siblings. This is for a whole
consortium on one machine. An installation has no fork server, and there `popen` is `subprocess.Popen`.

Unlike with `multiprocessing`'s fork server, a fork takes the place of an ordinary subprocess. It is the
caller's child, has its own command line and environment in /proc, and enters the sandbox that its command
names. It inherits no memory from the caller. But whatever a library reads on import comes from the server's
environment, and all forks share one address space layout.

Example:
    with fork_server(["torch"], os.environ):
        popen([sys.executable, "-P", "-m", "train"]).wait()
"""

import atexit
import ctypes
import gc
import inspect
import json
import logging
import os
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import traceback
import weakref
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from importlib import import_module
from pathlib import Path
from typing import IO, Any, NoReturn

from collegium.common.system import sandbox

_COLLEGIUM = str(Path(sys.executable).with_name("collegium"))
_SERVER_TITLE = "collegium fork server"
_TITLE_BYTES, _ENVIRONMENT_BYTES = 4 << 10, 64 << 10
"""A fork writes its command line and its environment over the server's, which must be large enough."""
_START_TIMEOUT_S = 600.0
"""The first request waits for the server's imports."""
_PR_SET_CHILD_SUBREAPER = 36
_ARGUMENTS_FIELD, _ENVIRONMENT_FIELD = 48, 50
"""The fields of /proc/PID/stat with the address where each starts. The next field has its end."""

_server: socket.socket | None = None
"""The connection to this process's fork server."""
_kept_server_pid: int | None = None
_is_fork = False
_adoption_lock = threading.Lock()
_log = logging.getLogger(__name__)


@contextmanager
def fork_server(
    modules: Sequence[str], environment: Mapping[str, str], log: IO[bytes] | None = None
) -> Iterator[None]:
    """Make `popen` fork during the block. The forks outlive it.

    Args:
        modules: What the server imports, in the background. None may initialize CUDA or start a thread.
        environment: The server's environment.
        log: Receives the server's output. Default: this process's stderr.
    """
    global _server
    interpreter = [sys.executable, "-P", "-u", "-c", f"from {__name__} import _main; _main()"]
    ours, theirs = socket.socketpair()
    with theirs:
        process = subprocess.Popen(
            [*interpreter, *modules, " " * _TITLE_BYTES],
            stdin=theirs.fileno(),
            stdout=log,
            stderr=log,
            env={**environment, "PADDING": " " * _ENVIRONMENT_BYTES},
        )
    outer, _server = _server, ours
    try:
        yield
    finally:
        _server = outer
        ours.close()
        process.kill()
        process.wait()


def keep_fork_server() -> None:
    """In a fork, leave a copy of it as its own fork server. Does nothing in any other process.

    Its subprocesses then inherit its user and its sandbox. Call this before starting a thread or reading a
    secret, and enter no sandbox afterwards.
    """
    global _server, _kept_server_pid
    if not _is_fork or _server is not None:
        return
    ours, theirs = socket.socketpair()
    if (pid := os.fork()) == 0:
        ours.close()
        _serve(theirs)
    theirs.close()
    _server, _kept_server_pid = ours, pid


def stop_kept_fork_server() -> None:
    """Stop the server of `keep_fork_server`, if any. Later subprocesses start as in an installation.

    For a supervisor that has started its children, and starts another only after a crash.
    """
    if (pid := _kept_server_pid) is not None:
        _forget_server()
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def popen(command: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
    """Start a subprocess, as a fork if this process has a fork server and the command is Python's.

    Args:
        command: Forks run `collegium …` and `python [-P] -m …`, also inside of `Sandbox.command`.
        **options: Of `subprocess.Popen`'s, a fork supports `cwd`, `env`, `stdin`, `stdout`, `stderr`,
            `start_new_session` and `process_group`.
    """
    if _server is not None and _is_python(command):
        try:
            return _ForkedProcess(command, **options)
        except ConnectionError:
            _log.warning("the fork server has ended, so subprocesses start slowly and share no memory")
    return subprocess.Popen(command, **options)


def run(command: Sequence[str], timeout_s: float, **options: Any) -> subprocess.CompletedProcess[bytes]:
    """Run a command with `popen` and capture its stdout. Raises `subprocess.TimeoutExpired`."""
    with popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, **options) as process:
        try:
            stdout, stderr = process.communicate(timeout=timeout_s)
        finally:
            process.kill()
    return subprocess.CompletedProcess(command, process.returncode, stdout, stderr)


def execute(command: Sequence[str], environment: Mapping[str, str]) -> NoReturn:
    """Replace this process with a command. A fork runs Python's in place, and so keeps all of its memory."""
    if _is_fork and _is_python(command):
        _become(command, dict(environment))
        _run_and_exit(command)
    os.execve(command[0], list(command), environment)


class _ForkedProcess(subprocess.Popen[bytes]):
    """A `Popen` that asks the fork server for its process. Pipes, waiting and signals work as usual."""

    def _execute_child(self, *arguments: Any) -> None:
        popen_internals: Any = super()
        given = inspect.signature(popen_internals._execute_child).bind(*arguments).arguments
        request = {
            "command": given["args"],
            "environment": dict(os.environ if given["env"] is None else given["env"]),
            "folder": os.path.abspath(given["cwd"] or os.curdir),
            "has_session": given["start_new_session"],
            "has_group": given["process_group"] == 0,
        }
        pipes = [
            given[name] for name in ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
        ]
        streams = [given[name] for name in ("p2cread", "c2pwrite", "errwrite")]
        self.pid = _request_fork(request, [own if each < 0 else each for own, each in enumerate(streams)])
        self._child_created = True
        popen_internals._close_pipe_fds(*pipes)


def _request_fork(request: Mapping[str, object], streams: Sequence[int]) -> int:
    """Return the pid of a new child of this process. Raises `ConnectionError` if the server has ended."""
    assert _server is not None
    ours, theirs = socket.socketpair()
    with ours, _adopting_orphans():
        with theirs:
            socket.send_fds(_server, [b"."], [theirs.fileno(), *streams])
        ours.settimeout(_START_TIMEOUT_S)
        ours.sendall(json.dumps(request).encode() + b"\n")
        if not (reply := ours.recv(64)):
            raise ConnectionError("the fork server has ended")
    return int(reply)


@contextmanager
def _adopting_orphans() -> Iterator[None]:
    """Become the parent of the descendants whose parent exits during the block (prctl(2))."""
    with _adoption_lock:
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        try:
            yield
        finally:
            ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


def _is_python(command: Sequence[str]) -> bool:
    if (parsed := sandbox.parse_command(command)) is not None:
        return _is_python(parsed[1])
    return command[0] == _COLLEGIUM or _split_module(command) is not None


def _split_module(command: Sequence[str]) -> tuple[str, list[str]] | None:
    """Return the module and the arguments of a `python -m` command."""
    match list(command):
        case [sys.executable, "-m", module, *arguments] | [sys.executable, "-P", "-m", module, *arguments]:
            return module, arguments
    return None


def _main() -> NoReturn:
    # Forks would write to the gaps that a collection leaves, and to every object that one visits. Either
    # copies shared pages (see `gc.freeze`).
    gc.disable()
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    for module in sys.argv[1:-1]:
        import_module(module)
    gc.freeze()
    gc.enable()
    _serve(socket.socket(fileno=os.dup(0)))


def _serve(connection: socket.socket) -> NoReturn:
    """Fork for each request, until the client closes its connection or dies."""
    try:
        _reset_signal_handlers()
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        _set_title([_SERVER_TITLE])
        # A fork must not clean up what it only inherits. PyTorch's finalizers would also delay every exit.
        for finalizer in list(weakref.finalize._registry):  # type: ignore[attr-defined]
            finalizer.atexit = False
        while descriptors := socket.recv_fds(connection, 1, 4)[1]:
            if (intermediate := os.fork()) == 0:
                connection.close()
                _start_fork(*descriptors)
            for each in descriptors:
                os.close(each)
            os.waitpid(intermediate, 0)
    except Exception:  # It must never return to the code that it was forked from.
        traceback.print_exc()
    finally:
        os._exit(0)


def _start_fork(client: int, *streams: int) -> NoReturn:
    """Fork again and exit, so that the client adopts the new process, which then runs its command."""
    global _is_fork
    intermediate = os.getpid()
    if os.fork() != 0:
        os._exit(0)
    _is_fork = True
    for own, each in enumerate(streams):
        os.dup2(each, own)
        os.close(each)
    with socket.socket(fileno=client) as connection, connection.makefile("rb") as lines:
        request = json.loads(lines.readline())
        os.chdir(request["folder"])
        if request["has_session"]:
            os.setsid()
        elif request["has_group"]:
            os.setpgid(0, 0)
        _become(request["command"], request["environment"])
        while os.getppid() == intermediate:
            time.sleep(0.001)
        connection.sendall(str(os.getpid()).encode())
    _run_and_exit(request["command"])


def _become(command: Sequence[str], environment: dict[str, str]) -> None:
    """Take on a command line and an environment, also in /proc, where `ProcessTree` finds its members."""
    # This moves the C library's variables out of the memory that is overwritten next.
    os.environ.clear()
    os.environ.update(environment)
    _overwrite(_ENVIRONMENT_FIELD, "".join(f"{name}={value}\0" for name, value in environment.items()))
    _set_title(command)
    added = environment.get("PYTHONPATH", "").split(os.pathsep)
    sys.path[:] = dict.fromkeys([*filter(None, added), *sys.path])
    tempfile.tempdir = None
    _reset_signal_handlers()
    signal.signal(signal.SIGINT, signal.default_int_handler)


def _reset_signal_handlers() -> None:
    for number in signal.valid_signals():
        if callable(signal.getsignal(number)):
            signal.signal(number, signal.SIG_DFL)


def _set_title(command: Sequence[str]) -> None:
    # If the area does not end with a null byte, the kernel shows only its first string (setproctitle).
    _overwrite(_ARGUMENTS_FIELD, " ".join(command)[: _TITLE_BYTES // 2] + "\0")


def _overwrite(field: int, text: str) -> None:
    """Replace the memory that the kernel shows as this process's command line or environment."""
    # The second field is the program's name, which may contain spaces.
    fields = Path("/proc/self/stat").read_text().rpartition(") ")[2].split()
    start, end = map(int, fields[field - 3 : field - 1])
    if len(data := os.fsencode(text)) >= end - start:
        raise OSError(f"a fork has no room for {len(data)} bytes of arguments or environment")
    # With spaces: every null byte would be one more variable for the readers to parse.
    ctypes.memmove(start, data.ljust(end - start), end - start)


def _run_and_exit(command: Sequence[str]) -> NoReturn:
    """Run a command and end the process as the interpreter would, without returning to the caller's code."""
    exit_code = 0
    try:
        _run_python(command)
    except SystemExit as ended:
        if isinstance(ended.code, int | None):
            exit_code = ended.code or 0
        else:
            sys.stderr.write(f"{ended.code}\n")
            exit_code = 1
    except BaseException:
        traceback.print_exc()
        exit_code = 1
    with suppress(BaseException):
        threading._shutdown()  # type: ignore[attr-defined] # as multiprocessing's forks end
        atexit._run_exitfuncs()
    os._exit(exit_code)


def _run_python(command: Sequence[str]) -> None:
    if (parsed := sandbox.parse_command(command)) is not None:
        _set_title(parsed[1])
        sandbox.enter_sandbox(parsed[0])
        _run_python(parsed[1])
    elif (split := _split_module(command)) is None:
        sys.argv = list(command)
        runpy.run_path(command[0], run_name="__main__")
    else:
        module, arguments = split
        sys.argv = [module, *arguments]
        # The server may have imported it for its dependencies, and runpy would warn about that.
        is_package = hasattr(sys.modules.get(module), "__path__")
        sys.modules.pop(f"{module}.__main__" if is_package else module, None)
        runpy.run_module(module, run_name="__main__", alter_sys=True)


def _forget_server() -> None:
    """Close the connection in any child, which could otherwise start processes outside of its sandbox."""
    global _server, _kept_server_pid
    if _server is not None:
        _server.close()
    _server = _kept_server_pid = None


os.register_at_fork(after_in_child=_forget_server)
