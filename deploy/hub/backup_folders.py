"""Reads a hub's backup of release 0.2.0: a folder of data and one of keys, each file encrypted on its own."""

import hashlib
import json
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Literal
from zipfile import ZipFile

from pydantic import BaseModel, ValidationError

from collegium.common.cli.output import bad_input
from collegium.common.machine.backup_archive import BackupManifest, BackupReader, write_archive
from collegium.common.machine.encryption import decrypt, read_chunks, read_identities
from contracts.digests import Digest
from deploy.hub.backup import ARTIFACTS_PREFIX, CHAIN_ENTRY, DEPLOYMENT_ENTRY, KEYS_PREFIX, REVISION_ENTRY
from orchestrator.audit.service import mask_digest

_SETTINGS = "hub.toml"


class _Contents(BaseModel):
    format: Literal["collegium.backup/1"]
    time_unix_s: int
    revision: str
    deployment: dict[str, Any]
    database: Literal["database.pgdump", "database.sqlite3"]
    database_sha256: str
    artifacts: tuple[Digest, ...]
    chain_sha256: str | None = None

    def list_entries(self) -> Iterator[tuple[str, str, str]]:
        """Yield each large file's name in the folder, its name in an archive, and its SHA-256."""
        yield self.database, self.database, self.database_sha256
        if self.chain_sha256 is not None:
            yield CHAIN_ENTRY, CHAIN_ENTRY, self.chain_sha256
        for digest in self.artifacts:
            yield f"artifacts/{mask_digest(digest)[2:]}", ARTIFACTS_PREFIX + digest, digest[2:]


@contextmanager
def read_backup_folders(
    data: Path, keys: Path | None, identity_files: Sequence[Path], config: Path, scratch: Path
) -> Iterator[BackupReader]:
    """Decrypt and check the whole backup, and yield it in the present format.

    Args:
        data: The folder from ``hub backup --out``.
        keys: The folder from ``--keys-out``. A hub that still has its settings and keys does not need it.
        identity_files: The private keys to try.
        config: The path of hub.toml, which need not exist.
        scratch: The folder for decrypted files, which have no name there.

    Raises:
        CommandError: No identity fits, or a file is missing or damaged.
    """
    identities = read_identities(identity_files)

    def locate(folder: Path, name: str) -> Path:
        if not (file := folder / f"{name}.age").is_file():
            raise bad_input(
                f"{folder} lacks {name}.age, so it is damaged or another folder", "invalid_backup"
            )
        return file

    def read(folder: Path, name: str) -> bytes:
        content = bytearray()
        decrypt(locate(folder, name), content.extend, identities)
        return bytes(content)

    try:
        contents = _Contents.model_validate_json(read(data, "backup.json"))
    except ValidationError:
        raise bad_input(f"{data} is damaged, or is not a backup", "invalid_backup") from None
    if keys is None and not config.exists():
        raise bad_input(f"there is no {config}: give the backup of the keys with --keys", "no_hub")
    settings = config.read_bytes() if keys is None else read(keys, _SETTINGS)
    manifest = BackupManifest(
        machine="hub", folder=config.parent, version="0.2.0", created_unix_s=contents.time_unix_s
    )
    with tempfile.TemporaryFile(dir=scratch) as archive:
        with write_archive(archive, manifest, settings) as backup:
            backup.add_data(REVISION_ENTRY, [contents.revision.encode()])
            backup.add_data(DEPLOYMENT_ENTRY, [json.dumps(contents.deployment, indent=2).encode()])
            for file in keys.glob("*.age") if keys is not None else ():
                backup.add_data(KEYS_PREFIX + file.stem, [read(file.parent, file.stem)])
            for name, entry, sha256 in contents.list_entries():
                with tempfile.TemporaryFile(dir=scratch) as copy:
                    decrypt(file := locate(data, name), copy.write, identities)
                    copy.seek(0)
                    if hashlib.file_digest(copy, "sha256").hexdigest() != sha256:
                        raise bad_input(f"{file} is from another backup, or is damaged", "damaged_backup")
                    copy.seek(0)
                    backup.add_data(entry, read_chunks(copy))
        yield BackupReader(ZipFile(archive))
