"""Freeing of a site's idle model: after a timeout, or as soon as another task needs the memory.

Each task has its own process at a site. They coordinate through two file locks in the site's state folder,
which the kernel releases however a process dies.
"""

import ctypes
import gc
import logging
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from collegium.common.system.files import try_lock

_IDLE_LOCK = "idle-model.lock"
"""Shared by the processes that would free their model on request."""
_REQUEST_LOCK = "memory-request.lock"
"""Held by a process that waits for them to do so."""
_IDLE_POLL_SECONDS = 0.5
_EVICTION_POLL_SECONDS = 0.05
_EVICTION_TIMEOUT_SECONDS = 30.0
_log = logging.getLogger(__name__)


class IdleTimer:
    """Background timer that calls `free` once, after a timeout or when `evict_idle_models` asks for it.

    Args:
        free: Frees the model.
        timeout_s: How long to keep the model at most.
        state_folder: The site's state folder.
        grace_s: How long to keep the model even if another process asks.
    """

    def __init__(
        self, free: Callable[[], None], timeout_s: float, state_folder: Path, grace_s: float
    ) -> None:
        self._free, self._folder, self._grace_s = free, state_folder, min(grace_s, timeout_s)
        self._deadline_s = time.monotonic() + timeout_s
        self._cancelled = threading.Event()
        self._thread = threading.Thread(target=self._run, name="idle-timer", daemon=True)
        self._thread.start()

    def cancel(self) -> None:
        """Stop the timer. If it is already freeing the model, wait until it has finished."""
        self._cancelled.set()
        self._thread.join()

    def _run(self) -> None:
        if self._cancelled.wait(self._grace_s):
            return
        # The lock is held until the memory is free, because that is what the other process waits for.
        with ExitStack() as locks:
            try:
                self._wait(locks)
            except OSError as error:
                _log.warning("freeing the idle model, because its lock file is unusable: %s", error)
            if not self._cancelled.is_set():
                self._free()

    def _wait(self, locks: ExitStack) -> None:
        if not try_lock(locks.enter_context(open_lock(self._folder / _IDLE_LOCK)), shared=True):
            return
        while time.monotonic() < self._deadline_s and not self._cancelled.wait(_IDLE_POLL_SECONDS):
            with open_lock(self._folder / _REQUEST_LOCK) as request:
                if not try_lock(request, shared=True):
                    return


def evict_idle_models(state_folder: Path) -> None:
    """Make a site's other processes free their idle models, and wait until they have, for up to 30 s."""
    if not (state_folder / _IDLE_LOCK).exists():
        return
    deadline_s = time.monotonic() + _EVICTION_TIMEOUT_SECONDS
    with open_lock(state_folder / _IDLE_LOCK) as idle, open_lock(state_folder / _REQUEST_LOCK) as request:
        while not try_lock(idle):
            if time.monotonic() > deadline_s:
                _log.warning("another task's process has not freed its idle model; working beside it")
                return
            try_lock(request)
            time.sleep(_EVICTION_POLL_SECONDS)


def return_freed_memory() -> None:
    """Hand unreferenced memory back to the system; Python, PyTorch and glibc would all keep it for reuse."""
    gc.collect()
    if (cuda := sys.modules.get("torch.cuda")) is not None and cuda.is_initialized():
        # cuBLAS's workspaces pin the allocator's segments, and have no public interface.
        sys.modules["torch"]._C._cuda_clearCublasWorkspaces()
        cuda.empty_cache()
    trim_heap()


def trim_heap() -> None:
    """Hand the C heap's free pages back to the system, which is much cheaper than `return_freed_memory`."""
    if (malloc_trim := getattr(ctypes.CDLL(None), "malloc_trim", None)) is not None:
        malloc_trim(0)


@contextmanager
def open_lock(path: Path) -> Iterator[int]:
    """Open or create a lock file. Any lock on the descriptor ends with the block."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
