"""Retires contracts of an earlier version, so that ``collegium hub init`` can deploy new ones.

Contracts are immutable, and new ones number their tasks from 1 again. So whatever the hub knows about the old
ones moves to an archive, which the earlier release can read.
"""

import json
import shutil
from contextlib import closing
from pathlib import Path
from typing import Any

from sqlalchemy import delete, select

from collegium.common.cli.output import bad_input
from collegium.common.database.engine import open_engine
from collegium.common.system.files import atomic_write, atomic_writer, sync_folder
from collegium.common.system.privileges import acting_as
from collegium.common.web.audit_context import build_local_context
from deploy.hub import steps
from deploy.hub.backup import list_artifacts, read_artifact
from deploy.hub.database_dump import dump_database, dump_file_name
from orchestrator.audit.queries import AuditRepository
from orchestrator.chain.projection.tables import DOCUMENTS
from orchestrator.cli.system_users import find_service_user
from orchestrator.common.clock import SystemClock
from orchestrator.common.errors import DigestMismatchError
from orchestrator.composition import open_database
from orchestrator.database.tables import all_tables
from orchestrator.identity.tables import SessionRecord, TokenRecord
from orchestrator.migrations.revision import revisions
from orchestrator.settings import Settings

KEPT_TABLES = {
    *("users", "passkeys", "sessions", "api_tokens", "challenge_key"),
    *("audit_log", "audit_refusals", "audit_check"),
    *("names", "policies", "spec_metadata"),
}
"""These mean the same under any contracts. The audit log is anchored anew, from its first row."""
_DEPLOYMENT_FILE = "deployment.json"


def list_open_tasks(settings: Settings) -> list[str]:
    """Return the numbers of the old contracts' tasks that have not ended."""
    return [str(each["task"]) for each in _load_documents(settings, "task") if each["ended_unix_s"] is None]


def require_ended_tasks(settings: Settings) -> None:
    """Raise `CommandError` if the old contracts have a task that has not ended."""
    if running := ", ".join(list_open_tasks(settings)):
        raise bad_input(
            f"this release needs new contracts, but task(s) {running} of the old ones have not ended: "
            "finish or cancel them with the earlier release",
            "open_tasks",
        )


def awaits_new_contracts(settings: Settings) -> bool:
    """Return whether `retire_contracts` has finished, and no contracts have been deployed since."""
    if settings.deployment_file.exists() or not any(
        settings.state_folder.glob(f"contracts-*/{_DEPLOYMENT_FILE}")
    ):
        return False
    # Otherwise the hub has lost the deployment file of its new contracts.
    return not _load_documents(settings, "council")


def get_archive_folder(settings: Settings, version: int) -> Path:
    """Return the folder with the tasks and artifacts of the contracts of an earlier version."""
    return settings.state_folder / f"contracts-{version}"


def retire_contracts(settings: Settings, version: int) -> steps.StatusLines:
    """Archive a stopped hub's state, migrate its database, and remove what belongs to the old contracts.

    Safe to repeat after an interruption, because the deployment file is removed last.
    """
    archive = get_archive_folder(settings, version)
    # Until the migration, the earlier release may have run again since an earlier attempt.
    if steps.read_schema_revision(settings) != revisions()[-1] or not (archive / _DEPLOYMENT_FILE).exists():
        yield from _write_archive(settings, archive)
    yield f"the archive of the old contracts' tasks and artifacts: {archive}"
    yield f"the database's tables, revision {steps.migrate_database(settings)}"
    with (
        acting_as(find_service_user(settings)),
        closing(open_database(settings)) as database,
        database.write() as unit,
    ):
        for table in reversed(all_tables().sorted_tables):
            if table.name not in KEPT_TABLES:
                unit.execute(delete(table))
        # No node is admitted to the new contracts yet.
        for credential in (SessionRecord, TokenRecord):
            unit.execute(delete(credential).where(credential.node.is_not(None)))
        entry = build_local_context("retire_contracts").entry("done", SystemClock().now_unix_s())
        unit[AuditRepository].append(entry)
    settings.deployment_file.unlink()


def _load_documents(settings: Settings, kind: str) -> list[dict[str, Any]]:
    """Return the projection's current values of a kind, under any release's schema."""
    query = select(DOCUMENTS.c.body).filter_by(kind=kind, replaced_block=None)
    engine = open_engine(settings.database_url)
    try:
        with acting_as(find_service_user(settings)), engine.connect() as connection:
            return list(map(json.loads, connection.scalars(query)))
    finally:
        engine.dispose()


def _write_archive(settings: Settings, archive: Path) -> steps.StatusLines:
    """Create or update the archive. Its deployment file comes last, and marks it as complete."""
    archive.mkdir(mode=0o700, exist_ok=True)
    with dump_database(settings) as dump, atomic_writer(archive / dump_file_name(settings)) as copy:
        shutil.copyfileobj(dump, copy)
    # The hub will delete them, because nothing refers to them any more.
    store, digests = list_artifacts(settings)
    for digest in digests:
        (file := archive / "artifacts" / digest[2:4] / digest[2:]).parent.mkdir(parents=True, exist_ok=True)
        try:
            with atomic_writer(file) as copy:
                copy.writelines(read_artifact(find_service_user(settings), store, digest))
        except DigestMismatchError:
            yield f"no copy of the damaged artifact {digest}"
    atomic_write(archive / _DEPLOYMENT_FILE, settings.deployment_file.read_bytes())
    for folder in (archive, archive.parent):
        sync_folder(folder)
