"""``collegium hub backup``: copy a running hub's settings, keys, database, chain and artifacts."""

import hashlib
import tempfile
from collections.abc import Iterator
from pathlib import Path

from collegium.common.cli.output import bad_input
from collegium.common.machine.backup_archive import BackupRequest, BackupWriter, open_backup
from collegium.common.machine.encryption import read_chunks
from collegium.common.system.files import PARTIAL_PREFIX
from collegium.common.system.privileges import Account, acting_as, require_root_only
from collegium.common.web.errors import NotFoundError
from deploy.hub import steps
from deploy.hub.builtin_chain.journal import read_journal
from deploy.hub.certificates import key_path
from deploy.hub.database_dump import dump_database, dump_file_name
from deploy.hub.folders import PRIVATE_MODE, PUBLIC_MODE, journal_file
from deploy.hub.settings_file import CA_FILE
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.artifacts.receiving import require_digest
from orchestrator.cli.server import require_no_restore
from orchestrator.cli.system_users import find_service_user
from orchestrator.common.errors import DigestMismatchError
from orchestrator.composition import open_artifacts
from orchestrator.settings import Settings

REVISION_ENTRY, DEPLOYMENT_ENTRY, CHAIN_ENTRY = "revision", "deployment.json", "chain.jsonl"
KEYS_PREFIX, ARTIFACTS_PREFIX, RETIRED_PREFIX = "keys/", "artifacts/", "retired/"
_FAR_FUTURE_UNIX_S = 1 << 40


def back_up_hub(
    settings: Settings, config: Path, request: BackupRequest, *, with_artifacts: bool = True
) -> list[str]:
    """Write a backup of a hub, which may keep running.

    Args:
        settings: The hub's settings.
        config: The path of hub.toml.
        request: The file to create.
        with_artifacts: False leaves out the artifacts, and the archive of retired contracts.

    Returns:
        The digests of the artifacts that were left out because their bytes do not match.

    Raises:
        CommandError: The database is empty or cannot be dumped, the file exists, or a restore is unfinished.
        UnsafePathError: Root would read a key from a path that another user controls.
    """
    require_no_restore(settings)
    if (revision := steps.read_schema_revision(settings)) is None:
        raise bad_input("the database is empty, so there is nothing to back up: check database_url", "no_hub")
    hub = find_service_user(settings)
    # The database comes first: every artifact and block that it refers to is already stored.
    with request.create() as out, dump_database(settings) as dump, open_backup(out, "hub", config) as backup:
        backup.add_data(dump_file_name(settings), read_chunks(dump))
        backup.add_data(REVISION_ENTRY, [revision.encode()])
        backup.add_data(DEPLOYMENT_ENTRY, [settings.deployment().to_json()])
        if settings.chain_port is not None:
            with acting_as(hub):
                journal = read_journal(journal_file(settings))
            backup.add_data(CHAIN_ENTRY, [journal])
        for name, key in _read_keys(settings, config).items():
            backup.add_data(KEYS_PREFIX + name, [key])
        if not with_artifacts:
            return []
        _add_retired_tasks(backup, settings)
        return _add_artifacts(backup, settings)


def _add_retired_tasks(backup: BackupWriter, settings: Settings) -> None:
    for file in sorted(settings.state_folder.glob("contracts-*/**/*")):
        require_root_only(file)
        if file.is_file() and not file.name.startswith(PARTIAL_PREFIX):
            with file.open("rb") as opened:
                backup.add_data(
                    f"{RETIRED_PREFIX}{file.relative_to(settings.state_folder)}", read_chunks(opened)
                )


def _read_keys(settings: Settings, config: Path) -> dict[str, bytes]:
    keys = {}
    for name, (file, _, is_hubs) in list_key_files(settings, config).items():
        if file.exists():
            with acting_as(find_service_user(settings) if is_hubs else None):
                require_root_only(file)
                keys[name] = file.read_bytes()
    return keys


def list_artifacts(settings: Settings) -> tuple[ArtifactStore, list[str]]:
    """Return the hub's artifact store, and the digests in it."""
    with acting_as(find_service_user(settings)):
        store = open_artifacts(settings)
        return store, list(store.list_unused_since(_FAR_FUTURE_UNIX_S))


def _add_artifacts(backup: BackupWriter, settings: Settings) -> list[str]:
    """Add the intact artifacts, and return the digests of the others."""
    store, digests = list_artifacts(settings)
    hub, damaged = find_service_user(settings), []
    for digest in digests:
        # Verified in a copy, because an entry cannot be taken out of the archive again.
        with tempfile.TemporaryFile(dir=settings.state_folder) as copy:
            try:
                copy.writelines(read_artifact(hub, store, digest))
            except DigestMismatchError:
                damaged.append(digest)
            except NotFoundError:
                continue  # garbage-collected meanwhile, so nothing refers to it
            else:
                copy.seek(0)
                backup.add_data(ARTIFACTS_PREFIX + digest, read_chunks(copy))
    return damaged


def read_artifact(user: Account | None, store: ArtifactStore, digest: str) -> Iterator[bytes]:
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
    """Return the hub's keys, secrets and certificates, by their name in a backup.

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
