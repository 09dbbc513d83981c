"""The backup file of a node or a hospital: a ZIP archive with a manifest, which `encryption` wraps.

Files in the machine's folder are stored under `home/`, and restored relative to the new folder. Files that
the settings place elsewhere are stored under `external/`, and restored to their absolute paths.

A service's user controls what a backup contains, so root must never read or write these paths itself.
"""

import os
import shutil
import sqlite3
import stat
import time
import zlib
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path, PurePosixPath
from typing import BinaryIO
from zipfile import ZIP_DEFLATED, BadZipFile, ZipFile

from pydantic import BaseModel

import collegium
from collegium.common.cli.output import bad_input
from collegium.common.machine.api.store import ApiStore
from collegium.common.machine.commands import DECISIONS_FOLDER
from collegium.common.machine.errors import ConflictError
from collegium.common.system.api_settings import API_FOLDER, DATABASE_FILE, ApiSettings
from collegium.common.system.files import PARTIAL_PREFIX, atomic_write, atomic_writer
from collegium.common.system.settings_file import Machine
from contracts.api.lifecycle import UnixSeconds
from contracts.versions import Version, parse_series

RESTORE_MARKER = "restore-in-progress"
"""A file with the manifest, which lets an interrupted restore continue with the same backup."""
_MANIFEST_FILE = "backup.json"
_LOCK_TIMEOUT_S = 60.0


class BackupManifest(BaseModel):
    """The origin of a backup."""

    machine: Machine
    folder: Path
    version: Version
    created_unix_s: UnixSeconds


class BackupWriter:
    """Adds a machine's files to a backup. Obtain it from `open_backup`."""

    def __init__(self, archive: ZipFile, home: Path) -> None:
        self._archive, self._home = archive, home

    def add_files(self, *files: Path | None) -> None:
        """Add files that the settings name, skipping None. Raises `OSError` if one is missing."""
        for file in filter(None, files):
            self.add_bytes(file, file.read_bytes())

    def add_entries(self, folder: Path, *names: str) -> None:
        """Add those of a folder's named files and subfolders that exist."""
        for name, data in read_entries(folder, *names):
            self.add_bytes(folder / name, data)

    def add_bytes(self, file: Path, data: bytes) -> None:
        """Add the content that a file gets in a restore, unless the backup has that file already."""
        file = Path(os.path.normpath(file))
        name = (
            f"home/{file.relative_to(self._home)}" if file.is_relative_to(self._home) else f"external{file}"
        )
        if name not in self._archive.namelist():
            self._archive.writestr(name, data)


@contextmanager
def open_backup(
    out: BinaryIO, machine: Machine, file: Path, api: ApiSettings | None
) -> Iterator[BackupWriter]:
    """Start a backup with a machine's settings ``file``, refusals and API files; the block adds the rest."""
    home = file.parent
    manifest = BackupManifest(
        machine=machine, folder=home, version=collegium.__version__, created_unix_s=int(time.time())
    )
    with ZipFile(out, "w", ZIP_DEFLATED) as archive:
        backup = BackupWriter(archive, home)
        backup.add_bytes(home / f"{machine}.toml", file.read_bytes())
        backup.add_entries(home, DECISIONS_FOLDER, f"{API_FOLDER}/{DATABASE_FILE}")
        if api is not None:
            backup.add_files(*(home / each for each in (api.certificate_file, api.key_file) if each))
        yield backup
        archive.writestr(_MANIFEST_FILE, manifest.model_dump_json())


def read_entries(folder: Path, *names: str) -> Iterator[tuple[str, bytes]]:
    """Yield the relative path and content of the named files that exist, and of all in the named subfolders.

    A SQLite database is read as a consistent snapshot, even while it is in use.

    Raises:
        CommandError: An entry is a link or a special file, or a database is damaged.
    """
    folder = folder.resolve()
    for name in names:
        path = folder / name
        if path.is_dir() and not path.is_symlink():
            yield from read_entries(folder, *(str(Path(name, entry)) for entry in sorted(os.listdir(path))))
        elif os.path.lexists(path) and not path.name.startswith(PARTIAL_PREFIX):
            yield name, _read_regular_file(path)


def verify_backup(backup: BinaryIO, machine: Machine) -> BackupManifest:
    """Check a backup's checksums, paths, kind and version, and return its manifest.

    Raises:
        CommandError: This installation cannot restore it.
    """
    try:
        with ZipFile(backup) as archive:
            manifest = BackupManifest.model_validate_json(archive.read(_MANIFEST_FILE))
            archive.getinfo(f"home/{manifest.machine}.toml")
            _map_targets(archive, Path())
            if (damaged := archive.testzip()) is not None:
                raise ValueError(damaged)
    except (BadZipFile, EOFError, KeyError, RuntimeError, ValueError, zlib.error) as error:
        raise bad_input("the file is damaged, or is not a backup", "invalid_backup") from error
    if manifest.machine != machine:
        raise bad_input(f"the file is the backup of a {manifest.machine}", "invalid_backup")
    if parse_series(manifest.version) > parse_series(collegium.__version__):
        message = f"Collegium {manifest.version} made the backup: install that version or a later one"
        raise bad_input(message, "incompatible_version")
    return manifest


def extract_backup(backup: BinaryIO, manifest: BackupManifest, home: Path) -> list[str]:
    """Extract a verified backup, revoke its API tokens, and return what the operator must be told.

    The settings file comes last, so no service can start with half of its files. The caller deletes
    `RESTORE_MARKER` when the machine is ready.

    Raises:
        ConflictError: The folder holds files, other than from an interrupted restore of this backup.
    """
    marker, settings_file = home / RESTORE_MARKER, home / f"{manifest.machine}.toml"
    if not (marker.exists() and marker.read_text() == manifest.model_dump_json()):
        if any(not name.startswith(PARTIAL_PREFIX) for _, _, files in os.walk(home) for name in files):
            message = f"{home} is not empty, and may be newer than the backup: move it away first"
            raise ConflictError(message, "not_empty")
        atomic_write(marker, manifest.model_dump_json().encode())
    if settings_file.exists():
        return ["An earlier attempt had extracted all files."]
    with ZipFile(backup) as archive:
        targets = _map_targets(archive, home)
        settings = archive.read(targets.pop(settings_file))
        kept = [file for file in targets if not file.is_relative_to(home) and file.exists()]
        for file in targets.keys() - kept:
            for folder in reversed(file.parents):
                folder.mkdir(mode=0o700, exist_ok=True)
            with archive.open(targets[file]) as source, atomic_writer(file, is_private=True) as target:
                shutil.copyfileobj(source, target)
    ApiStore(settings_file).reset_tokens("restore a backup")
    atomic_write(settings_file, settings, is_private=True)
    return [f"{file} exists, and was not replaced." for file in kept]


def _map_targets(archive: ZipFile, home: Path) -> dict[Path, str]:
    roots, targets = {"home": home, "external": Path("/")}, {}
    for name in set(archive.namelist()) - {_MANIFEST_FILE}:
        root, *parts = PurePosixPath(name).parts
        if not parts or ".." in parts:
            raise ValueError(name)
        targets[roots[root].joinpath(*parts)] = name
    return targets


def _read_regular_file(path: Path) -> bytes:
    descriptor = os.open(path, os.O_PATH | os.O_NOFOLLOW)
    try:
        opened = Path(f"/proc/self/fd/{descriptor}")
        # A sandboxed job could plant a link to a secret, and would find a copy of it after a restore.
        if opened.readlink().parent != path.parent or not stat.S_ISREG(os.fstat(descriptor).st_mode):
            raise bad_input(f"{path} is a link or a special file, which Collegium never creates there")
        return _read_database(path) if path.suffix == ".sqlite" else opened.read_bytes()
    finally:
        os.close(descriptor)


def _read_database(path: Path) -> bytes:
    try:
        with closing(sqlite3.connect(path, timeout=_LOCK_TIMEOUT_S)) as database:
            # The query takes a read lock, which the transaction holds until the copy is complete.
            database.executescript("BEGIN; SELECT count(*) FROM sqlite_master;")
            return database.serialize() if database.execute("PRAGMA page_count").fetchone()[0] else b""
    except sqlite3.Error as error:
        raise bad_input(f"{path} cannot be read: {error}") from error
