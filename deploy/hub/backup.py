"""``collegium hub backup``: copy a running hub's data to one folder and its keys to another."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Literal

from pydantic import BaseModel, ValidationError

from collegium.cli.output import bad_input
from collegium.system.files import staging_folder, sync_folder
from collegium.system.privileges import Account, acting_as, create_folders, require_root_only
from collegium.web.errors import NotFoundError
from contracts.digests import file_digest
from contracts.protocol.deployment import Deployment, raise_for_other_version
from deploy.hub import steps
from deploy.hub.certificates import key_path
from deploy.hub.database_dump import dump_database, dump_file_name
from deploy.hub.folders import PRIVATE_MODE, PUBLIC_MODE, install_file
from deploy.hub.settings_file import CA_FILE
from orchestrator.artifacts.folder import FolderArtifactStore
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.cli.server import require_no_restore
from orchestrator.cli.system_users import find_service_user
from orchestrator.common.errors import DigestMismatchError
from orchestrator.composition import open_artifacts
from orchestrator.settings import Settings

_MANIFEST = "backup.json"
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

    @classmethod
    def read(cls, folder: Path) -> "BackupManifest":
        """Read a backup's manifest and verify the checksum of its database dump.

        Raises:
            CommandError: The folder is not a backup, or the dump is damaged.
            OtherContractVersionError: The hub's contracts are of another version.
        """
        try:
            backup = cls.model_validate_json((folder / _MANIFEST).read_bytes())
        except (FileNotFoundError, ValidationError) as error:
            if isinstance(error, ValidationError):
                raise_for_other_version(error)
            raise bad_input(
                f"{folder} is not a backup: give a folder created by `hub backup --out`", "no_backup"
            ) from None
        if file_digest(folder / backup.database) != f"0x{backup.database_sha256}":
            raise bad_input(f"{folder / backup.database} is damaged: use another backup", "damaged_backup")
        return backup


def open_backup_artifacts(folder: Path) -> ArtifactStore:
    """Open the artifact store inside a backup folder."""
    return FolderArtifactStore(folder / "artifacts", 1 << 62)


def back_up_data(settings: Settings, out: Path, *, with_artifacts: bool = True) -> BackupManifest:
    """Copy the database and the artifacts to a new folder, and return the manifest that describes the backup.

    The hub may keep running. Artifacts that do not match their digest are skipped and listed as ``damaged``
    in the manifest. Keys are not included.

    Args:
        settings: The hub's settings.
        out: A new folder; it appears only when the backup is complete.
        with_artifacts: False backs up only the database.

    Raises:
        CommandError: The database is empty or cannot be dumped, ``out`` exists, or a restore is unfinished.
    """
    require_no_restore(settings)
    if (revision := steps.read_schema_revision(settings)) is None:
        raise bad_input("the database is empty, so there is nothing to back up: check database_url", "no_hub")
    with _atomic_folder(out) as folder:
        time_unix_s, database = int(time.time()), folder / dump_file_name(settings)
        # Dump the database first: every artifact that it refers to is already stored.
        dump_database(settings, database)
        hub, copies, saved, damaged = find_service_user(settings), open_backup_artifacts(folder), [], []
        with acting_as(hub):
            store = open_artifacts(settings)
            digests = list(store.list_unused_since(_FAR_FUTURE_UNIX_S)) if with_artifacts else []
        for digest in digests:
            try:
                copies.put(digest, _read_as(hub, store, digest))
                saved.append(digest)
            except DigestMismatchError:
                damaged.append(digest)
            except NotFoundError:
                continue  # garbage-collected meanwhile, so nothing refers to it
        facts = {"database": database.name, "database_sha256": file_digest(database).removeprefix("0x")}
        backup = BackupManifest.model_validate(
            {"time_unix_s": time_unix_s, "revision": revision, "deployment": settings.deployment()}
            | {"artifacts": saved, "damaged": damaged, **facts}
        )
        install_file(folder / _MANIFEST, backup.model_dump_json(indent=2).encode(), PRIVATE_MODE)
    return backup


def _read_as(user: Account | None, store: ArtifactStore, digest: str) -> Iterator[bytes]:
    """Yield an artifact's chunks, each read as ``user``; the caller writes them as root."""
    with acting_as(user):
        chunks = store.chunks(digest)
    while True:
        with acting_as(user):
            chunk = next(chunks, None)
        if chunk is None:
            return
        yield chunk


def list_key_files(settings: Settings, config: Path) -> dict[str, tuple[Path, int, Account | None]]:
    """Return path, mode and owner of the hub's keys, secrets and certificates, by file name in a key backup.

    Files that the settings do not name are left out; the others need not exist.
    """
    hub = find_service_user(settings)
    files = {
        "relayer": (settings.relayer_key_file, PRIVATE_MODE, hub),
        "webhooks": (settings.webhook_key_file, PRIVATE_MODE, hub),
        "oidc-client-secret": (settings.oidc_client_secret_file, PRIVATE_MODE, hub),
        "artifact-credentials": (settings.artifact_credentials_file, PRIVATE_MODE, hub),
        "certificate.pem": (settings.certificate_file, PUBLIC_MODE, None),
        "certificate.key": (settings.certificate_key_file, PRIVATE_MODE, None),
        "ca.pem": (settings.ca_file, PUBLIC_MODE, None),
        "ca.key": (key_path(config.parent / CA_FILE), PRIVATE_MODE, None),
    }
    return {name: (file, mode, owner) for name, (file, mode, owner) in files.items() if file is not None}


def back_up_keys(settings: Settings, config: Path, out: Path) -> None:
    """Copy hub.toml and the hub's private keys, secrets and certificates to a new folder, unencrypted.

    Args:
        settings: The hub's settings.
        config: The path of hub.toml.
        out: A new folder; it appears only when the backup is complete.

    Raises:
        CommandError: ``out`` exists.
        UnsafePathError: Root would read a key from a path that another user controls.
    """
    with _atomic_folder(out) as folder:
        install_file(folder / "hub.toml", config.read_bytes(), PRIVATE_MODE)
        for name, (file, _, owner) in list_key_files(settings, config).items():
            if file.exists():
                with acting_as(owner):
                    require_root_only(file)
                    data = file.read_bytes()
                install_file(folder / name, data, PRIVATE_MODE)


def require_new_folder(out: Path) -> None:
    """Raise ``CommandError`` if the backup's destination already exists."""
    if out.exists():
        raise bad_input(f"{out} already exists: choose a new folder for the backup", "bad_file")


@contextmanager
def _atomic_folder(out: Path) -> Iterator[Path]:
    """Yield a temporary folder that is durably renamed to ``out`` if the block succeeds."""
    require_new_folder(out)
    create_folders(out.parent)
    with staging_folder(out) as folder:
        yield folder
        folder.rename(out)
    sync_folder(out.parent)
