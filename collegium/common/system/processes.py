"""Orphan prevention: tie a process to its parent, and a tree of processes to its supervisor.

``die_with_parent`` makes the kernel signal a process when its parent dies.

A ``ProcessTree`` is all that a supervisor starts, directly or not. Members are found by a mark in their
environment, not by ancestry, because daemons start new sessions and orphans are reparented. A watchdog
process holds one end of a pipe to the supervisor. When the supervisor dies, the pipe closes, and the watchdog
kills the tree and removes its scratch folder. Trees nest: killing the outer tree also kills the inner one,
with its supervisor and watchdog.

Linux only (/proc, pidfd, prctl). Not covered: a process that overwrites its environment block, and killing
both supervisor and watchdog at once. The watchdog runs this file as a script, so it imports only the standard
library.

Example:
    with ProcessTree() as tree:
        daemon = tree.start(["some", "daemon"])
    # No process of the tree is alive here.
"""

from __future__ import annotations

import contextlib
import ctypes
import json
import math
import os
import select
import shutil
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Self

MARK_VARIABLE = "COLLEGIUM_PROCESS_TREES"
"""Environment variable with the identities of all trees that a process belongs to, joined by colons."""

_PROC = Path("/proc")
_PR_SET_PDEATHSIG = 1
_PR_SET_NAME = 15
_SYS_PIDFD_SEND_SIGNAL = 424
_SYS_PIDFD_OPEN = 434
_POLL_SECONDS = 0.02
_EXEC_SECONDS = 1.0
"""How long an ``exec`` may take; on a busy machine it waits for the disk."""
_EXEC_POLL_SECONDS = 0.001
_KILL_SECONDS = 10.0
"""How long processes may outlive SIGKILL before that is an error."""


class ProcessesSurvivedError(RuntimeError):
    """Processes of a tree are still alive after SIGKILL."""


class ParentExitedError(ProcessLookupError):
    """The expected parent process has already exited."""


def die_with_parent(parent: int, signal_number: int = signal.SIGTERM) -> None:
    """Make the kernel signal this process when its parent dies (``PR_SET_PDEATHSIG``, prctl(2)).

    Call it again after changing the user, which cancels it. The parent must start this process from a thread
    that outlives it, because the kernel watches that thread.

    Args:
        parent: The expected parent's pid.
        signal_number: The signal to receive.

    Raises:
        ParentExitedError: ``parent`` is not, or no longer, the parent.
        OSError: The kernel does not support it.
    """
    if os.getppid() == parent and ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_PDEATHSIG, signal_number):
        raise OSError(ctypes.get_errno(), "prctl")
    # Check after arming the signal: the parent may have died just before.
    if os.getppid() != parent:
        raise ParentExitedError(f"the parent process {parent} has already exited")


class ProcessTree:
    """All processes that carry one mark. ``stop`` or leaving the ``with`` block kills them.

    Creating a tree starts a watchdog process, which kills the tree if the caller dies.

    Args:
        grace_seconds: Time between SIGTERM and SIGKILL when the tree is stopped; 0 kills at once.
        scratch_folder: Removed by the watchdog if the supervisor dies without stopping the tree.
    """

    def __init__(self, *, grace_seconds: float = 0.0, scratch_folder: Path | None = None) -> None:
        self._grace_seconds = grace_seconds
        self.identity = uuid.uuid4().hex
        watched, self._lifeline = os.pipe()
        arguments = [self.identity, watched, grace_seconds, scratch_folder]
        command = [sys.executable, "-I", __file__, json.dumps(arguments, default=str)]
        try:
            # A new session keeps Ctrl-C away from the watchdog.
            self._watchdog = subprocess.Popen(
                command, pass_fds=[watched], stdin=subprocess.DEVNULL, start_new_session=True
            )
        except BaseException:
            os.close(self._lifeline)
            raise
        finally:
            os.close(watched)

    @property
    def has_watchdog(self) -> bool:
        """Whether the watchdog process, which kills the tree if this process dies, is still running.

        If not, the caller should stop the tree and exit.
        """
        return self._watchdog.poll() is None

    def environment(self, base: Mapping[str, str] | None = None) -> dict[str, str]:
        """Return a copy of ``base`` (default: ``os.environ``) that makes a process a member of this tree.

        The tree's identity is added to ``COLLEGIUM_PROCESS_TREES``, by which members are found and killed.
        """
        environment = dict(os.environ if base is None else base)
        marks = [mark for mark in environment.get(MARK_VARIABLE, "").split(":") if mark]
        if self.identity not in marks:
            marks.append(self.identity)
        environment[MARK_VARIABLE] = ":".join(marks)
        return environment

    def mark_children(self) -> None:
        """Add this tree's identity to ``os.environ``, so that libraries' subprocesses join the tree too."""
        os.environ[MARK_VARIABLE] = self.environment()[MARK_VARIABLE]

    def start(
        self, command: Sequence[str], env: Mapping[str, str] | None = None, **popen: Any
    ) -> subprocess.Popen[bytes]:
        """Start a subprocess that is killed, with its descendants, when the tree stops or this process dies.

        Args:
            command: The program and its arguments.
            env: Its environment, to which the tree's identity is added; None inherits this process's.
            **popen: Passed to ``subprocess.Popen``.
        """
        return subprocess.Popen(command, env=self.environment(env), **popen)

    def members(self) -> list[int]:
        """Return the pids in the tree, excluding this process and zombies."""
        return [pid for pid in _marked(self.identity) if pid != os.getpid()]

    def stop(self) -> None:
        """Kill every process of the tree, then the watchdog. Idempotent.

        Raises:
            ProcessesSurvivedError: Some outlived SIGKILL by ten seconds.
        """
        if self._lifeline < 0:
            return
        kill_tree(self.identity, self._grace_seconds, exclude=(os.getpid(), self._watchdog.pid))
        # The watchdog goes last, so that it finishes the job if this process dies meanwhile.
        self._watchdog.kill()
        self._watchdog.wait()
        os.close(self._lifeline)
        self._lifeline = -1

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.stop()


def kill_group(leader: subprocess.Popen[bytes]) -> None:
    """Kill a process that was started with ``start_new_session``, and all of its process group."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(leader.pid, signal.SIGKILL)
    leader.wait()


def set_process_name(name: str) -> None:
    """Set the name that ``top`` shows, of at most 15 bytes. Forks inherit it, and ``exec`` resets it."""
    ctypes.CDLL(None).prctl(_PR_SET_NAME, name.encode(), 0, 0, 0)


def terminate_by_name(name: str, timeout_s: float) -> list[int]:
    """Send SIGTERM to the processes with a name from ``set_process_name``, and wait for them to exit.

    Returns:
        The pids of those that are still running, or that this process may not signal.
    """
    remaining, signalled, deadline_s = [], {}, time.monotonic() + timeout_s
    with contextlib.ExitStack() as handles:
        for pid in [int(e.name) for e in _PROC.iterdir() if e.name.isdigit() and _has_name(e.name, name)]:
            try:
                handles.callback(os.close, handle := _syscall(_SYS_PIDFD_OPEN, pid, 0))
                # Check again while holding the pidfd: the pid may have been reused.
                if _has_name(str(pid), name):
                    _syscall(_SYS_PIDFD_SEND_SIGNAL, handle, signal.SIGTERM, 0, 0)
                    signalled[pid] = handle
            except PermissionError:
                remaining.append(pid)
            except ProcessLookupError:
                pass
        for pid, handle in signalled.items():
            if not select.select([handle], [], [], max(0.0, deadline_s - time.monotonic()))[0]:
                remaining.append(pid)
    return remaining


def _has_name(pid: str, name: str) -> bool:
    try:
        return (_PROC / pid / "comm").read_bytes() == f"{name}\n".encode()
    except OSError:  # it has exited
        return False


def kill_tree(identity: str, grace_seconds: float, exclude: Sequence[int]) -> None:
    """Send SIGTERM to all processes of a ``ProcessTree``, then SIGKILL until none is left.

    Args:
        identity: The tree's identity. Its members have it in ``COLLEGIUM_PROCESS_TREES``.
        grace_seconds: Time between SIGTERM and SIGKILL; 0 sends only SIGKILL.
        exclude: Pids to leave alone.

    Raises:
        ProcessesSurvivedError: Some outlived SIGKILL by ten seconds.
    """
    grace_end = time.monotonic() + grace_seconds
    terminated: list[int] = []
    # Rescan: a process may have started after the last scan, or been unreadable during it.
    while _remaining(identity, exclude) and time.monotonic() < grace_end:
        terminated += _signal_marked(identity, signal.SIGTERM, (*exclude, *terminated))
        time.sleep(_POLL_SECONDS)
    deadlines: dict[int, float] = {}
    # Rescan: a process may fork between the scan and its death.
    while remaining := _remaining(identity, exclude):
        # Counted from each one's first SIGKILL, because a busy machine's scan alone can take that long.
        if survivors := [pid for pid in remaining if time.monotonic() > deadlines.get(pid, math.inf)]:
            raise ProcessesSurvivedError(f"processes {survivors} outlived SIGKILL")
        _signal_marked(identity, signal.SIGKILL, exclude)
        for pid in remaining:
            deadlines.setdefault(pid, time.monotonic() + _KILL_SECONDS)
        time.sleep(_POLL_SECONDS)


def _remaining(identity: str, exclude: Sequence[int]) -> list[int]:
    return [pid for pid in _marked(identity) if pid not in exclude]


def _signal_marked(identity: str, signal_number: int, exclude: Sequence[int]) -> list[int]:
    """Signal every marked process, and return their pids."""
    signalled = []
    for pid in _remaining(identity, exclude):
        with contextlib.suppress(ProcessLookupError):
            handle = _syscall(_SYS_PIDFD_OPEN, pid, 0)
            try:
                # Check again while holding the pidfd: the pid may have been reused.
                if _has_mark(pid, identity):
                    _syscall(_SYS_PIDFD_SEND_SIGNAL, handle, signal_number, 0, 0)
                    signalled.append(pid)
            finally:
                os.close(handle)
    return signalled


def _syscall(number: int, *arguments: int) -> int:
    """Make a system call. Python builds for an old glibc, such as conda-forge's, lack the pidfd wrappers."""
    result: int = ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, (number, *arguments)))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def _marked(identity: str) -> list[int]:
    return [int(e.name) for e in _PROC.iterdir() if e.name.isdigit() and _has_mark(int(e.name), identity)]


def _has_mark(pid: int, identity: str) -> bool:
    try:
        # A zombie's environment is empty, so zombies do not count.
        environment = _read_environment(pid)
    except OSError:  # it has exited, or belongs to another user and so not to our tree
        return False
    prefix = MARK_VARIABLE.encode() + b"="
    marks = [v.removeprefix(prefix) for v in environment.split(b"\0") if v.startswith(prefix)]
    return any(identity.encode() in mark.split(b":") for mark in marks)


def _read_environment(pid: int) -> bytes:
    """Read a process's initial environment, waiting out an ``exec``, during which it is briefly empty."""
    folder, deadline = _PROC / str(pid), time.monotonic() + _EXEC_SECONDS
    while True:
        environment = (folder / "environ").read_bytes()
        # Kernel threads and zombies have no environment either, but they also have no memory.
        if environment or (folder / "cmdline").read_bytes() or (folder / "statm").read_bytes()[:2] == b"0 ":
            return environment
        if time.monotonic() > deadline:
            return environment
        time.sleep(_EXEC_POLL_SECONDS)


def _run_watchdog(identity: str, lifeline: int, grace_seconds: float, scratch_folder: str | None) -> None:
    """Kill a process tree when its supervisor dies."""
    for ignored in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(ignored, signal.SIG_IGN)
    # Nothing is ever written to the pipe, so this returns when the supervisor's end closes.
    os.read(lifeline, 1)
    kill_tree(identity, grace_seconds, exclude=(os.getpid(),))
    if scratch_folder is not None:
        shutil.rmtree(scratch_folder, ignore_errors=True)


if __name__ == "__main__":
    _run_watchdog(*json.loads(sys.argv[1]))
