"""High-water marks, which show that a site's egress log or consent ledger was deleted or rolled back.

A site must write both, so a compromised one can replace them with older copies. A mark is therefore an empty
folder, whose name says how long a sequence has been and what its digest was then. The site's sandbox may
create folders in the state folder, but neither remove nor rename one. It can add marks, but false ones only
stop the site. Other processes remove the marks that a newer one covers.
"""

import os
import re
import shutil
import stat
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from collegium.common.system.files import sync_folder

MARKS_FOLDER = "marks"
_NAME = re.compile(r"([a-z_-]+)\.([0-9]{1,16})\.(0x[0-9a-f]{64})")


class Mark(NamedTuple):
    """The statement that the first `length` items of a sequence have a digest."""

    sequence: str
    length: int
    digest: str

    def __str__(self) -> str:
        return f"{self.sequence}.{self.length}.{self.digest}"


class Marks:
    """A state folder's marks, as they were when this was created. Read them before what they describe.

    All methods raise `OSError` if the marks cannot be read or written.
    """

    def __init__(self, state_folder: Path) -> None:
        self._folder, self._marks = state_folder / MARKS_FOLDER, set[Mark]()
        with suppress(FileNotFoundError):
            _require_real_folder(self._folder)
            with os.scandir(self._folder) as entries:
                names = (_NAME.fullmatch(each.name) for each in entries if each.is_dir(follow_symlinks=False))
                self._marks = {Mark(name[1], int(name[2]), name[3]) for name in names if name}

    def select(self, sequence: str) -> list[Mark]:
        """Return the marks of one sequence, lowest first."""
        return sorted(each for each in self._marks if each.sequence == sequence)

    def find_violation(self, sequence: str, find_digest: Callable[[int], str | None]) -> Mark | None:
        """Return a mark that a sequence contradicts, given its digest at any length that it has reached."""
        # All of them: the highest could be one that a forger has added.
        marks = reversed(self.select(sequence))
        return next((each for each in marks if find_digest(each.length) != each.digest), None)

    def add(self, mark: Mark) -> None:
        """Put a mark on disk, unless it is there."""
        if mark in self._marks:
            return
        for folder in (self._folder, self._folder / str(mark)):
            try:
                folder.mkdir(mode=0o700)
            except FileExistsError:
                _require_real_folder(folder)
            else:
                sync_folder(folder.parent)
        self._marks.add(mark)

    def advance(self, mark: Mark) -> None:
        """Add a mark of a sequence that has no violation, and remove its lower ones where that is allowed."""
        self.add(mark)
        with suppress(OSError):
            self.remove(each for each in self.select(mark.sequence) if each.length < mark.length)

    def remove(self, marks: Iterable[Mark]) -> None:
        """Remove marks. Always fails in the site's sandbox."""
        for mark in marks:
            with suppress(FileNotFoundError):
                shutil.rmtree(self._folder / str(mark))
            self._marks.discard(mark)


def _require_real_folder(path: Path) -> None:
    # The sandbox could remove a file or a symlink later.
    if not stat.S_ISDIR(path.lstat().st_mode):
        raise NotADirectoryError(f"{path} is not a folder")
