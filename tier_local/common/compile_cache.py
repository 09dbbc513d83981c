"""The folders in which `torch.compile` and Triton keep their kernels. This module does not import torch.

A cache holds code that its reader executes. So a process never reads a cache that a more restricted one can
write: a site, its workers and the user's own commands each have one, and a plugin has none that outlasts it.
"""

import atexit
import logging
import multiprocessing
import os
import shutil
import stat
import tempfile
from pathlib import Path

COMPILE_CACHE_FOLDER = "compile-cache"
"""A site's cache, in its state folder."""
COMPILE_CACHE_VARIABLE = "COLLEGIUM_COMPILE_CACHE"
"""Environment variable that names the cache of a process whose starter has chosen one."""
IN_PROCESS_COMPILATION = {"TORCHINDUCTOR_COMPILE_THREADS": "1"}
"""Inductor's pool of compiling processes needs semaphores in /dev/shm, which a sandbox cannot create."""

_USER_FOLDER = "~/.cache/collegium-kernels"
"""Not inside the model cache, to which a hospital's API can write."""
_INDUCTOR_VARIABLE, _TRITON_VARIABLE = "TORCHINDUCTOR_CACHE_DIR", "TRITON_CACHE_DIR"
_log = logging.getLogger(__name__)


def build_compile_environment(folder: Path | None) -> dict[str, str]:
    """Return the variables with which a sandboxed process compiles, and caches in `folder`.

    Without a folder, the kernels go to the process's temporary files.
    """
    return IN_PROCESS_COMPILATION | ({} if folder is None else _name_folders(folder))


def create_user_cache(name: str) -> Path | None:
    """Return a private folder in the user's cache; None if it is read-only, or another user controls it."""
    try:
        folder = Path(_USER_FOLDER).expanduser().resolve() / name
        if any(path.stat().st_uid not in (0, os.geteuid()) for path in folder.parents if path.exists()):
            return None
        for path in (folder.parent, folder):
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
            # A symlink is writable by all.
            if (found := path.lstat()).st_uid != os.geteuid() or found.st_mode & (
                stat.S_IWGRP | stat.S_IWOTH
            ):
                return None
        # `os.access` knows nothing of a sandbox.
        tempfile.TemporaryFile(dir=folder).close()
    except (OSError, RuntimeError):
        return None
    return folder


def configure_compilation() -> None:
    """Give this process a private cache, unless its environment names one. Call it before compiling.

    Inductor's own default has a predictable name in /tmp, which another user could create first.
    """
    if COMPILE_CACHE_VARIABLE in os.environ:
        return
    from torch._inductor import config
    from torch._inductor.runtime.cache_dir_utils import default_cache_dir

    # Importing Inductor puts its default into the environment.
    if os.environ.get(_INDUCTOR_VARIABLE) == default_cache_dir():
        del os.environ[_INDUCTOR_VARIABLE]
    if (folder := create_user_cache("commands")) is None:
        _log.info("%s cannot be used, so compiled kernels last only as long as this process", _USER_FOLDER)
        folder = Path(tempfile.mkdtemp(prefix="collegium-kernels-"))
        atexit.register(shutil.rmtree, folder, ignore_errors=True)
    for name, value in _name_folders(folder).items():
        os.environ.setdefault(name, value)
    try:
        multiprocessing.get_context("fork").Lock()
    except OSError:
        os.environ.update(IN_PROCESS_COMPILATION)
        config.compile_threads = 1


def _name_folders(folder: Path) -> dict[str, str]:
    return {
        COMPILE_CACHE_VARIABLE: str(folder),
        _INDUCTOR_VARIABLE: str(folder / "inductor"),
        _TRITON_VARIABLE: str(folder / "triton"),
    }
