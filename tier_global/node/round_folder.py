"""A node's working folder for one round: files by digest, inner job output, and its task's lock.

A task has one open round at a time, so the folders of its earlier rounds are deleted when work on a new round
begins. `delete_settled_rounds` covers a task that has ended, or gives the node no more work.
"""

import logging
import re
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from collegium.common.system.clock import Clock
from collegium.common.system.files import try_lock
from tier_global.errors import NodeRefusalError, TierGlobalError
from tier_global.rounds.chain_view import JsonRpcChainView
from tier_global.rounds.files import RoundFiles, Store
from tier_global.rounds.stages import Stage

_LOCK_POLL_S = 0.2
_FILES = "files"
_ROUNDS = "rounds"
_LOCKS = "locks"

log = logging.getLogger("collegium.node")


def delete_settled_rounds(
    state_folder: Path, connect: Callable[[], JsonRpcChainView], now_unix_s: float
) -> None:
    """Delete the folders of rounds whose appeal period is over, since they hold refused proposals too.

    A folder whose round cannot be read from the chain is kept, with a warning.

    Args:
        state_folder: The node's state folder.
        connect: Returns the node's view of the chain. Called only if there are folders.
        now_unix_s: The current time.
    """
    for folder in (state_folder / _ROUNDS).glob("*"):
        if name := re.fullmatch(r"([0-9]{1,9})-([0-9]{1,9})", folder.name):
            try:
                chain, task = connect(), int(name[1])
                view = chain.round(task, int(name[2]))
                if view.phase.closed and now_unix_s >= view.closed_unix_s + chain.task(task).terms.appeal_s:
                    shutil.rmtree(folder)
            except (TierGlobalError, OSError) as error:
                log.warning("cannot clean up %s yet: %s", folder, error)


class RoundFolder:
    """The folder of one round under the node's state folder.

    Args:
        state_folder: The node's state folder.
        task: The task's number.
        round_number: The round's number within the task.
        store: Where missing files are downloaded from.
    """

    def __init__(self, state_folder: Path, task: int, round_number: int, store: Store) -> None:
        self._rounds = state_folder / _ROUNDS
        self._lock_file = state_folder / _LOCKS / str(task)
        self._task = task
        self._round = round_number
        self.path = self._rounds / f"{task}-{round_number}"
        self.files = RoundFiles(self.path / _FILES, store)

    def adopt(self, digest: str) -> bool:
        """Move a file here from an earlier round's folder, if any; return whether an intact one is here."""
        for folder in self._iter_earlier_folders():
            with suppress(FileNotFoundError):
                if not self.files.has(digest):
                    (folder / _FILES / digest).replace(self.path / _FILES / digest)
        return self.files.has(digest)

    def adopt_result(self, key: str) -> Path:
        """Return the folder for the training result with this key, after moving an earlier round's here."""
        name = f"result-{key}"
        for folder in self._iter_earlier_folders():
            with suppress(OSError):
                (folder / name).rename(self.path / name)
        return self.path / name

    def prune_earlier_rounds(self) -> None:
        """Delete the node's local folders for this task's earlier rounds."""
        for folder in self._iter_earlier_folders():
            shutil.rmtree(folder, ignore_errors=True)

    def _iter_earlier_folders(self) -> Iterator[Path]:
        for folder in self._rounds.glob(f"{self._task}-*"):
            _, _, number = folder.name.partition("-")
            if number.isdecimal() and int(number) < self._round:
                yield folder

    @contextmanager
    def work_folder(self, stage: Stage) -> Iterator[Path]:
        """Yield a temporary folder for one training or evaluation job, and delete it afterwards.

        First deletes the folders that earlier jobs for the same step of the round left behind.
        """
        prefix = f"{stage}-"
        for stale in self.path.glob(f"{prefix}*"):
            if stale.is_dir():
                shutil.rmtree(stale, ignore_errors=True)
        folder = Path(tempfile.mkdtemp(prefix=prefix, dir=self.path))
        try:
            yield folder
        finally:
            shutil.rmtree(folder, ignore_errors=True)

    @contextmanager
    def task_lock(self, deadline_unix_s: float, clock: Clock) -> Iterator[None]:
        """Wait for and hold an exclusive file lock, so that only one process works on the round's task.

        The lock covers all of the task's rounds, because work on one deletes the folders of earlier ones. The
        operating system releases it when its holder dies.

        Args:
            deadline_unix_s: When to stop waiting for the lock.
            clock: Time source.

        Raises:
            NodeRefusalError: Another process still held the lock at the deadline (code ``busy``).
        """
        self._lock_file.parent.mkdir(exist_ok=True)
        with self._lock_file.open("a") as file:
            while not try_lock(file):
                if clock.now_unix_s() >= deadline_unix_s:
                    raise NodeRefusalError("busy", "the node is still working on an earlier request")
                clock.sleep(_LOCK_POLL_S)
            yield
