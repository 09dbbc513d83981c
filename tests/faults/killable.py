"""Worker and API subprocesses that can be killed at any step, with clocks that a test can move.

They are children of multiprocessing's fork server, which has imported everything, so restarts are cheap.
"""

import gc
import os
import re
import signal
import sys
import threading
import time
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from io import FileIO
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path
from types import FrameType
from typing import Any, Literal

import uvicorn
from sqlalchemy import Connection, Engine, event
from sqlalchemy.orm import Session, configure_mappers

import orchestrator.app  # noqa: F401 (imported once, before the children are forked)
from deploy.hub.superlink_client import SuperLinkRuns
from orchestrator.artifacts.folder import FolderArtifactStore
from orchestrator.common.clock import SystemClock
from orchestrator.settings import Settings
from orchestrator.worker import loop as worker

_WRITE = re.compile(r"\s*(?:INSERT INTO|UPDATE|DELETE FROM)\s+\"?(\w+)", re.IGNORECASE)
_NOT_COUNTED = re.compile("lease|rpc_endpoint_health")
"""Tables written on a timer (lease renewals, RPC health checks), which are not steps of a round."""
MAX_BACKOFF_S = 0.03
"""The worker's maximum backoff after a failure; much shorter than in production."""
_READ_ONLY_CALLS = re.compile(
    "[lf]?stat(vfs)?|fspath|scandir|listdir|getpid|urandom|fileno|isatty|tell|seek|read.*"
)


Step = Literal["commit", "file"]

# Once in the fork server, instead of in every child.
configure_mappers()


@dataclass(frozen=True)
class KillPoint:
    """The step, counted from process start, before or after which a process kills itself.

    A step is a database transaction that writes, or a file system call of the artifact store.
    """

    number: int
    side: Literal["before", "after"]
    step: Step = "commit"


class Steps:
    """Counts and journals the steps of one kind, and kills the process at its kill point."""

    def __init__(self, step: Step, kill_point: KillPoint | None, journal: Path) -> None:
        self._step = step
        self._kill_point = kill_point
        self._journal = journal
        self._count = 0
        self._lock = threading.Lock()

    def before(self) -> int:
        """Begin a step and return its number."""
        with self._lock:
            self._count += 1
            number = self._count
        self._reach(number, "before")
        return number

    def after(self, number: int, what: str) -> None:
        """Finish a step."""
        with self._journal.open("a") as journal:
            journal.write(what + "\n")
        self._reach(number, "after")

    def _reach(self, number: int, side: Literal["before", "after"]) -> None:
        if self._kill_point == KillPoint(number, side, self._step):
            os.kill(os.getpid(), signal.SIGKILL)


class _Transaction(threading.local):
    """The tables that a thread's current transaction has written."""

    def __init__(self) -> None:
        self.tables: set[str] = set()
        self.committed: set[str] = set()
        self.number = 0


class Commits:
    """Counts every writing transaction as a step."""

    def __init__(self, steps: Steps) -> None:
        self._steps = steps
        self._transaction = _Transaction()

    def watch(self) -> None:
        """Hook into every database that this process opens."""
        event.listen(Engine, "before_cursor_execute", self._note)
        event.listen(Engine, "rollback", self._forget)
        event.listen(Engine, "commit", self._before)
        event.listen(Session, "after_commit", self._after)

    def _note(self, _connection: Connection, _cursor: object, statement: str, *_: Any) -> None:
        found = _WRITE.match(statement)
        if found and not _NOT_COUNTED.search(found[1]):
            self._transaction.tables.add(found[1])

    def _forget(self, _connection: Connection) -> None:
        self._transaction.tables = set()

    def _before(self, _connection: Connection) -> None:
        transaction = self._transaction
        transaction.committed, transaction.tables = transaction.tables, set()
        if transaction.committed:
            transaction.number = self._steps.before()

    def _after(self, _session: Session) -> None:
        transaction = self._transaction
        if transaction.committed:
            what, transaction.committed = " ".join(sorted(transaction.committed)), set()
            self._steps.after(transaction.number, what)


class FileCalls:
    """Counts every file system call of the artifact store as a step."""

    def __init__(self, steps: Steps) -> None:
        self._steps = steps

    def watch(self) -> None:
        """Hook into every upload."""
        for name in ("put", "append"):
            setattr(FolderArtifactStore, name, self._watched(getattr(FolderArtifactStore, name)))

    def _watched(self, method: Any) -> Any:
        def watched(*arguments: Any) -> Any:
            sys.setprofile(self._see)
            try:
                return method(*arguments)
            finally:
                sys.setprofile(None)

        return watched

    def _see(self, _frame: FrameType, what: str, function: Any) -> None:
        if what not in ("c_call", "c_return", "c_exception") or not _is_file_operation(function):
            return
        if what == "c_call":
            self._number = self._steps.before()
        else:
            self._steps.after(self._number, function.__name__)


def _is_file_operation(function: Any) -> bool:
    owner = getattr(function, "__self__", None)
    is_call = getattr(function, "__module__", None) in ("posix", "fcntl") or isinstance(owner, FileIO)
    # Read-only calls are not steps.
    return (is_call or function is open) and not _READ_ONLY_CALLS.fullmatch(function.__name__)


def run_worker(
    settings: Settings,
    kill_point: KillPoint | None,
    folder: Path,
    clock_offset_s: "Synchronized[int]",
    rpc_timeout_s: float | None,
) -> None:
    """Run the worker until SIGTERM or the kill point, with its log and journal in ``folder``.

    ``rpc_timeout_s`` overrides the production RPC timeout.
    """
    _prepare_child(folder / "worker.log")
    move_clock(clock_offset_s)
    worker._MAX_BACKOFF_S = MAX_BACKOFF_S
    if rpc_timeout_s is not None:
        for name in ("RpcChainReader", "RpcTransactionLane"):
            setattr(worker, name, partial(getattr(worker, name), timeout_s=rpc_timeout_s))
    Commits(Steps("commit", kill_point, folder / "commits")).watch()
    flower = None if settings.flower_home is None else SuperLinkRuns(settings.flower_home)
    worker.run(settings, partial(worker.build_worker, flower=flower))


def serve_api(
    environment: Mapping[str, str],
    kill_point: KillPoint | None,
    folder: Path,
    clock_offset_s: "Synchronized[int]",
    port: int,
) -> None:
    """Serve the API until SIGTERM or the kill point, with its log and journals in ``folder``."""
    _prepare_child(folder / "api.log")
    move_clock(clock_offset_s)
    Commits(Steps("commit", kill_point, folder / "api-commits")).watch()
    FileCalls(Steps("file", kill_point, folder / "api-files")).watch()
    os.environ.update(environment)
    uvicorn.run(
        "orchestrator.app:create_app_from_environment",
        factory=True,
        port=port,
        log_config=None,
        access_log=False,
        timeout_graceful_shutdown=1,
        ws="none",
    )


def _prepare_child(log_file: Path) -> None:
    """Send what this process prints into a file, and keep the garbage collector off the inherited objects."""
    # Scanning them would copy the fork server's whole heap, in each of a thousand short-lived processes.
    gc.freeze()
    gc.set_threshold(20_000)
    with log_file.open("ab") as log:
        os.dup2(log.fileno(), 1)
        os.dup2(log.fileno(), 2)


def move_clock(offset_s: "Synchronized[int]") -> None:
    """Patch this process's ``SystemClock`` to add an offset that other processes can change."""

    def now_unix_s(_: SystemClock) -> int:
        return int(time.time()) + offset_s.value

    SystemClock.now_unix_s = now_unix_s  # type: ignore[method-assign]
