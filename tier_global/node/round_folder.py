"""A node's folder of one round: files by digest, work of the inner jobs, a lock for each stage.

Folders of earlier rounds of the same task are removed when a new round's work begins; a task has one open
round at a time.
"""

import shutil
import tempfile
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from collegium.system.clock import Clock
from collegium.system.files import try_lock
from tier_global.errors import NodeRefusalError
from tier_global.rounds.files import RoundFiles, Store
from tier_global.rounds.stages import Stage

_LOCK_POLL_S = 0.2
_FILES = "files"


class RoundFolder:
    """The files of one (task, round) under the node's state folder."""

    def __init__(self, state_folder: Path, task: int, round_number: int, store: Store) -> None:
        self._rounds = state_folder / "rounds"
        self._task = task
        self._round = round_number
        self.path = self._rounds / f"{task}-{round_number}"
        self.files = RoundFiles(self.path / _FILES, store)

    def prune_earlier_rounds(self, digests: Collection[str]) -> None:
        """Remove the folders of this task's earlier rounds, but keep some of their files."""
        for folder in self._rounds.glob(f"{self._task}-*"):
            _, _, number = folder.name.partition("-")
            if number.isdecimal() and int(number) < self._round:
                for digest in digests:
                    with suppress(FileNotFoundError):
                        (folder / _FILES / digest).replace(self.path / _FILES / digest)
                shutil.rmtree(folder, ignore_errors=True)

    @contextmanager
    def work_folder(self, stage: Stage) -> Iterator[Path]:
        """A fresh folder for one inner job, removed afterwards, as is what a killed one left behind."""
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
    def stage_lock(self, stage: Stage, deadline_unix_s: float, clock: Clock) -> Iterator[None]:
        """Be the only process that does this stage of this round; wait for another one until the deadline.

        The operating system lets go of the lock when its holder dies, however it dies.

        Raises:
            NodeRefusalError: another process still held the lock at the deadline.
        """
        with (self.path / f"{stage}.lock").open("a") as file:
            while not try_lock(file):
                if clock.now_unix_s() >= deadline_unix_s:
                    raise NodeRefusalError("busy", "the same work is still running from an earlier request")
                clock.sleep(_LOCK_POLL_S)
            yield
