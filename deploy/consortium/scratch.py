"""A simulation's private temporary folder, for the hospitals' records and their work in progress.

People pass runs around, so none of that may lie in a run's folder, even after a SIGKILL. If the process is
killed, a watchdog deletes the folder. If that is killed too, the user's next simulation does.
"""

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from collegium.common.system.files import locked_folder
from collegium.common.system.processes import ProcessTree

SCRATCH_PREFIX = "collegium-run-"


@contextmanager
def open_scratch_folder() -> Iterator[Path]:
    """Yield an empty folder in `TMPDIR` that only this user can read, and that ends with the process."""
    _delete_abandoned()
    with ExitStack() as stack:
        # It gets its name only once it is locked, or another simulation could take it for abandoned.
        new = Path(tempfile.mkdtemp()).resolve()
        stack.enter_context(locked_folder(new))
        folder = new.rename(new.with_name(SCRATCH_PREFIX + new.name))
        stack.enter_context(ProcessTree(scratch_folder=folder))
        stack.callback(shutil.rmtree, folder, ignore_errors=True)
        yield folder


def _delete_abandoned() -> None:
    for folder in Path(tempfile.gettempdir()).glob(f"{SCRATCH_PREFIX}*"):
        with suppress(OSError):
            if folder.lstat().st_uid == os.getuid() and not folder.is_symlink():
                with locked_folder(folder, blocking=False):
                    shutil.rmtree(folder)
