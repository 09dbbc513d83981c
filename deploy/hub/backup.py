"""``collegium hub backup``: copy a running hub's data to one folder and its keys to another.

Each file is encrypted on its own, and gets the suffix ``.age``.
"""

import hashlib
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Literal

from pydantic import BaseModel, ValidationError
from pyrage.x25519 import Identity, Recipient

from collegium.common.cli.output import bad_input
from collegium.common.machine.encryption import decrypt, encrypt, read_chunks
from collegium.common.system.files import staging_folder, sync_folder
from collegium.common.system.privileges import Account, acting_as, create_folders, require_root_only
from collegium.common.web.errors import NotFoundError
from contracts.protocol.deployment import Deployment, raise_for_other_version
from deploy.hub import steps
from deploy.hub.builtin_chain.journal import read_journal
from deploy.hub.certificates import key_path
from deploy.hub.database_dump import dump_database, dump_file_name
from deploy.hub.folders import PRIVATE_MODE, PUBLIC_MODE, journal_file
from deploy.hub.settings_file import CA_FILE
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.artifacts.receiving import require_digest
from orchestrator.audit.service import mask_digest
from orchestrator.cli.server import require_no_restore
from orchestrator.cli.system_users import find_service_user
from orchestrator.common.errors import DigestMismatchError
from orchestrator.composition import open_artifacts
from orchestrator.settings import Settings

MANIFEST_FILE, SETTINGS_FILE = "backup.json", "hub.toml"
CHAIN_FILE = "chain.jsonl"
_SUFFIX = ".age"
_FAR_FUTURE_UNIX_S = 1 << 40


class BackupManifest(BaseModel):
    """The contents of ``backup.json``, which describes a data backup."""

    format: Literal["collegium.backup/1"] = "collegium.backup/1"
    time_unix_s: int
    revision: str
    deployment: Deployment
    database: Literal["database.pgdump", "database.sqlite3"]
    database_sha256: str
    artifacts: tuple[str, ...]
    damaged: tuple[str, ...]
    """Artifacts that were left out because their bytes did not match their digest."""
    chain_sha256: str | None = None
    """The digest of the built-in chain's journal; None if the chain is external."""


class BackupReader:
    """Reads a data backup or a key backup. It also accepts the unencrypted ones of earlier versions.

    Args:
        folder: The backup.
        main_file: `MANIFEST_FILE` for a data backup, `SETTINGS_FILE` for a key backup.
        identities: The private keys to try.

    Raises:
        CommandError: The folder is not such a backup. Methods raise it for a wrong key or a damaged file.
    """

    def __init__(self, folder: Path, main_file: str, identities: Sequence[Identity]) -> None:
        self.folder, self._identities = folder, identities
        self.is_encrypted = (folder / (main_file + _SUFFIX)).exists()
        if not self.has(main_file):
            option = "--out" if main_file == MANIFEST_FILE else "--keys-out"
            message = f"{folder} is not a backup: give a folder created by `hub backup {option}`"
            raise bad_input(message, "no_backup")

    def has(self, name: str) -> bool:
        """Return whether the backup has a file."""
        return self._locate(name).exists()

    def read(self, name: str) -> bytes:
        """Return a small file's content."""
        chunks: list[bytes] = []
        self._copy(name, chunks.append)
        return b"".join(chunks)

    @contextmanager
    def open(self, name: str, scratch: Path) -> Iterator[IO[bytes]]:
        """Yield a large file's content, in a temporary file without a name in the folder `scratch`."""
        with tempfile.TemporaryFile(dir=scratch) as file:
            self._copy(name, file.write)
            file.seek(0)
            yield file

    def name_artifact(self, digest: str) -> str:
        """Return the name of an artifact's file."""
        return _name_artifact(digest) if self.is_encrypted else f"artifacts/{digest[2:4]}/{digest[2:]}"

    def verify(self) -> BackupManifest:
        """Check the database dump and every artifact without writing anything, and return the manifest.

        Raises:
            OtherContractVersionError: The hub's contracts are of another version.
        """
        try:
            manifest = BackupManifest.model_validate_json(self.read(MANIFEST_FILE))
        except ValidationError as error:
            raise_for_other_version(error)
            raise bad_input(f"{self.folder} is not a backup: its manifest is invalid", "no_backup") from None
        digests = {self.name_artifact(digest): digest for digest in manifest.artifacts}
        if manifest.chain_sha256 is not None:
            digests[CHAIN_FILE] = f"0x{manifest.chain_sha256}"
        for name, digest in ({manifest.database: f"0x{manifest.database_sha256}"} | digests).items():
            sha256 = hashlib.sha256()
            if self.has(name):
                self._copy(name, sha256.update)
            if f"0x{sha256.hexdigest()}" != digest:
                message = f"{self._locate(name)} is missing or damaged: use another backup"
                raise bad_input(message, "damaged_backup")
        return manifest

    def _locate(self, name: str) -> Path:
        return self.folder / (name + _SUFFIX if self.is_encrypted else name)

    def _copy(self, name: str, write: Callable[[bytes], object]) -> None:
        if self.is_encrypted:
            decrypt(self._locate(name), write, self._identities)
            return
        with self._locate(name).open("rb") as file:
            for chunk in read_chunks(file):
                write(chunk)


def _name_artifact(digest: str) -> str:
    # File names are not encrypted, and a proposal's digest is secret until its node reveals it.
    return f"artifacts/{mask_digest(digest)[2:]}"


def back_up_data(
    settings: Settings, out: Path, recipients: Sequence[Recipient], *, with_artifacts: bool = True
) -> BackupManifest:
    """Copy the database, a built-in chain and the artifacts to a new folder, and return its manifest.

    The hub may keep running. Artifacts that do not match their digest are skipped and listed as ``damaged``
    in the manifest. Keys are not included.

    Args:
        settings: The hub's settings.
        out: A new folder; it appears only when the backup is complete.
        recipients: The public keys to encrypt to.
        with_artifacts: False leaves the artifacts out.

    Raises:
        CommandError: The database is empty or cannot be dumped, ``out`` exists, or a restore is unfinished.
    """
    require_no_restore(settings)
    if (revision := steps.read_schema_revision(settings)) is None:
        raise bad_input("the database is empty, so there is nothing to back up: check database_url", "no_hub")
    with _create_backup(out, recipients) as add:
        time_unix_s, database = int(time.time()), dump_file_name(settings)
        # Dump the database first: every artifact that it refers to is already stored.
        with dump_database(settings) as dump:
            facts = {"database": database, "database_sha256": hashlib.file_digest(dump, "sha256").hexdigest()}
            dump.seek(0)
            add(database, read_chunks(dump))
        hub, saved, damaged = find_service_user(settings), [], []
        if settings.chain_port is not None:
            # After the database, which must not be ahead of the chain.
            with acting_as(hub):
                journal = read_journal(journal_file(settings))
            add(CHAIN_FILE, [journal])
            facts["chain_sha256"] = hashlib.sha256(journal).hexdigest()
        with acting_as(hub):
            store = open_artifacts(settings)
            digests = list(store.list_unused_since(_FAR_FUTURE_UNIX_S)) if with_artifacts else []
        for digest in digests:
            try:
                add(_name_artifact(digest), _read_as(hub, store, digest))
                saved.append(digest)
            except DigestMismatchError:
                damaged.append(digest)
            except NotFoundError:
                continue  # garbage-collected meanwhile, so nothing refers to it
        backup = BackupManifest.model_validate(
            {"time_unix_s": time_unix_s, "revision": revision, "deployment": settings.deployment()}
            | {"artifacts": saved, "damaged": damaged, **facts}
        )
        add(MANIFEST_FILE, [backup.model_dump_json(indent=2).encode()])
    return backup


def _read_as(user: Account | None, store: ArtifactStore, digest: str) -> Iterator[bytes]:
    """Yield an artifact's chunks, each read as ``user``. Raises `DigestMismatchError` after the last."""
    with acting_as(user):
        chunks, sha256 = store.chunks(digest), hashlib.sha256()
    while True:
        with acting_as(user):
            chunk = next(chunks, None)
        if chunk is None:
            break
        sha256.update(chunk)
        yield chunk
    require_digest(sha256, digest)


def list_key_files(settings: Settings, config: Path) -> dict[str, tuple[Path, int, bool]]:
    """Return the hub's keys, secrets and certificates, by file name in a key backup.

    Each has its path, its mode, and whether it belongs to the hub's user. Files that the settings do not name
    are left out; the others need not exist.
    """
    files = {
        "relayer": (settings.relayer_key_file, PRIVATE_MODE, True),
        "oidc-client-secret": (settings.oidc_client_secret_file, PRIVATE_MODE, True),
        "artifact-credentials": (settings.artifact_credentials_file, PRIVATE_MODE, True),
        "certificate.pem": (settings.certificate_file, PUBLIC_MODE, False),
        "certificate.key": (settings.certificate_key_file, PRIVATE_MODE, False),
        "ca.pem": (settings.ca_file, PUBLIC_MODE, False),
        "ca.key": (key_path(config.parent / CA_FILE), PRIVATE_MODE, False),
    }
    return {name: (file, mode, is_hubs) for name, (file, mode, is_hubs) in files.items() if file is not None}


def back_up_keys(settings: Settings, config: Path, out: Path, recipients: Sequence[Recipient]) -> None:
    """Copy hub.toml and the hub's private keys, secrets and certificates to a new folder.

    Args:
        settings: The hub's settings.
        config: The path of hub.toml.
        out: A new folder; it appears only when the backup is complete.
        recipients: The public keys to encrypt to.

    Raises:
        CommandError: ``out`` exists.
        UnsafePathError: Root would read a key from a path that another user controls.
    """
    with _create_backup(out, recipients) as add:
        add(SETTINGS_FILE, [config.read_bytes()])
        for name, (file, _, is_hubs) in list_key_files(settings, config).items():
            if file.exists():
                with acting_as(find_service_user(settings) if is_hubs else None):
                    require_root_only(file)
                    data = file.read_bytes()
                add(name, [data])


def require_new_folder(out: Path) -> None:
    """Raise ``CommandError`` if the backup's destination already exists."""
    if out.exists():
        raise bad_input(f"{out} already exists: choose a new folder for the backup", "bad_file")


@contextmanager
def _create_backup(
    out: Path, recipients: Sequence[Recipient]
) -> Iterator[Callable[[str, Iterable[bytes]], None]]:
    """Yield a function that adds an encrypted file. The folder ``out`` appears if the block succeeds."""

    def add(name: str, chunks: Iterable[bytes]) -> None:
        (file := folder / (name + _SUFFIX)).parent.mkdir(exist_ok=True)
        encrypt(chunks, file, recipients)
        sync_folder(file.parent)

    require_new_folder(out)
    create_folders(out.parent)
    with staging_folder(out) as folder:
        yield add
        folder.rename(out)
    sync_folder(out.parent)
