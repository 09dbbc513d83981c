"""The backup file of a hub, a node or a hospital: a ZIP archive with a manifest, encrypted with age.

Files in the machine's folder are stored under `home/`, and restored relative to the new folder. Files that
the settings place elsewhere are stored under `external/`, and restored to their absolute paths. `data/` holds
what the role puts back by itself, such as the hub's database.

At a node or a hospital, a service's user controls what a backup contains, so root must never read or write
these paths itself.
"""

import os
import shutil
import sqlite3
import stat
import tempfile
import time
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path, PurePosixPath
from typing import IO, BinaryIO
from zipfile import ZIP_DEFLATED, BadZipFile, ZipFile, ZipInfo

from pydantic import BaseModel
from pyrage.x25519 import Recipient

import collegium
from collegium.common.cli.output import bad_input
from collegium.common.machine.encryption import decrypt, open_encrypted, read_identities
from collegium.common.system.files import PARTIAL_PREFIX, atomic_writer, sync_folder
from collegium.common.system.privileges import create_folders
from collegium.common.system.settings_file import MachineRole
from contracts.api.lifecycle import UnixSeconds
from contracts.versions import Version

_MANIFEST_FILE = "backup.json"
_DATA_PREFIX = "data/"
_LOCK_TIMEOUT_S = 60.0


class BackupManifest(BaseModel):
    """The origin of a backup."""

    machine: MachineRole
    folder: Path
    version: Version
    created_unix_s: UnixSeconds


@dataclass(frozen=True)
class BackupOutput:
    """The open file of a new backup, and the public keys to encrypt to. A fork can write to it."""

    file: BinaryIO
    recipients: Sequence[Recipient]


@dataclass(frozen=True)
class BackupRequest:
    """The path of a new backup, and the public keys to encrypt to."""

    path: Path
    recipients: Sequence[Recipient]

    @contextmanager
    def create(self) -> Iterator[BackupOutput]:
        """Open the file, which appears only if the block succeeds. Raises `CommandError` if it exists."""
        if self.path.exists():
            raise bad_input(f"{self.path} exists: choose a new file", "bad_file")
        create_folders(self.path.parent)
        with atomic_writer(self.path, is_private=True, overwrite=False) as file:
            yield BackupOutput(file, self.recipients)
        sync_folder(self.path.parent)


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

    def add_data(self, name: str, chunks: Iterable[bytes]) -> None:
        """Add an entry of any size for `BackupReader.open_data`. It is not compressed."""
        with self._archive.open(ZipInfo(_DATA_PREFIX + name), "w", force_zip64=True) as entry:
            for chunk in chunks:
                entry.write(chunk)


class BackupReader:
    """A decrypted backup whose checksums and paths are valid. Obtain it from `read_backup`."""

    def __init__(self, archive: ZipFile) -> None:
        self._archive = archive
        self.manifest = BackupManifest.model_validate_json(archive.read(_MANIFEST_FILE))
        self.settings = archive.read(f"home/{self.manifest.machine}.toml")
        self.map_files(Path())
        if (damaged := archive.testzip()) is not None:
            raise ValueError(damaged)

    def map_files(self, home: Path) -> dict[Path, str]:
        """Return each file's entry, by the path that it gets in a restore to the folder ``home``."""
        roots, files = {"home": home, "external": Path("/")}, {}
        for name in self._archive.namelist():
            if name != _MANIFEST_FILE and not name.startswith(_DATA_PREFIX):
                root, *parts = PurePosixPath(name).parts
                if not parts or ".." in parts:
                    raise ValueError(name)
                files[roots[root].joinpath(*parts)] = name
        return files

    def extract(self, entry: str, file: Path) -> None:
        """Write an entry of `map_files` to a private file, and create its missing folders."""
        for folder in reversed(file.parents):
            folder.mkdir(mode=0o700, exist_ok=True)
        with self._archive.open(entry) as source, atomic_writer(file, is_private=True) as target:
            shutil.copyfileobj(source, target)

    def list_data(self, prefix: str = "") -> list[str]:
        """Return the names from `BackupWriter.add_data` that start with a prefix, without it."""
        prefix = _DATA_PREFIX + prefix
        return [name.removeprefix(prefix) for name in self._archive.namelist() if name.startswith(prefix)]

    def open_data(self, name: str) -> IO[bytes]:
        """Open an entry from `BackupWriter.add_data`. Raises `CommandError` if there is none."""
        try:
            return self._archive.open(_DATA_PREFIX + name)
        except KeyError:
            raise bad_input(f"the backup lacks its {name}: use another one", "invalid_backup") from None

    def read_data(self, name: str) -> bytes:
        """Like `open_data`, but return the content."""
        with self.open_data(name) as entry:
            return entry.read()


@contextmanager
def open_backup(out: BackupOutput, role: MachineRole, file: Path) -> Iterator[BackupWriter]:
    """Start a backup with a machine's settings ``file``; the block adds the rest, and must not fork."""
    manifest = BackupManifest(
        machine=role, folder=file.parent, version=collegium.__version__, created_unix_s=int(time.time())
    )
    with (
        open_encrypted(out.file, out.recipients) as pipe,
        write_archive(pipe, manifest, file.read_bytes()) as backup,
    ):
        yield backup


@contextmanager
def write_archive(file: IO[bytes], manifest: BackupManifest, settings: bytes) -> Iterator[BackupWriter]:
    """Write a backup without encrypting it; the block adds all but the manifest and the settings."""
    with ZipFile(file, "w", ZIP_DEFLATED) as archive:
        backup = BackupWriter(archive, manifest.folder)
        backup.add_bytes(manifest.folder / f"{manifest.machine}.toml", settings)
        yield backup
        archive.writestr(_MANIFEST_FILE, manifest.model_dump_json())


@contextmanager
def read_backup(
    file: Path, identity_files: Sequence[Path], role: MachineRole, scratch: Path | None = None
) -> Iterator[BackupReader]:
    """Decrypt and check a whole backup, so that a wrong key or a damaged file changes nothing.

    Args:
        file: The backup.
        identity_files: The private keys to try. They are not kept: the block may fork as a service user.
        role: Whose backup it must be.
        scratch: The folder for the decrypted archive, which has no name there. None keeps it in memory.

    Raises:
        CommandError: No identity fits, or the file is not an intact backup of this role.
    """
    with BytesIO() if scratch is None else tempfile.TemporaryFile(dir=scratch) as decrypted:
        decrypt(file, decrypted.write, read_identities(identity_files))
        try:
            backup = BackupReader(ZipFile(decrypted))
        except (BadZipFile, EOFError, KeyError, RuntimeError, ValueError, zlib.error) as error:
            raise bad_input(f"{file} is damaged, or is not a backup", "invalid_backup") from error
        if backup.manifest.machine != role:
            raise bad_input(f"{file} is the backup of a {backup.manifest.machine}", "invalid_backup")
        yield backup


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
