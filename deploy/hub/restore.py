"""``collegium hub restore``: rebuild a hub from a backup, which may be behind the chain.

Tasks, rounds and members are indexed from the chain again. Audit rows cannot be recovered that way: the log
resumes after the last anchored row, with an entry that records the gap.
"""

import hashlib
import json
import re
import shutil
import tempfile
from contextlib import ExitStack, closing
from itertools import chain as joined
from pathlib import Path

from pydantic import TypeAdapter, ValidationError
from sqlalchemy import delete, select

from collegium.common.access.audit_log import AuditLogRow
from collegium.common.chain.client import EndpointPool
from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError, bad_input
from collegium.common.machine.backup_archive import BackupReader
from collegium.common.machine.encryption import read_chunks
from collegium.common.system.files import atomic_writer
from collegium.common.system.privileges import acting_as
from collegium.common.system.settings_file import migrate_settings, read_values
from collegium.common.system.text_file import decode_text
from collegium.common.web.audit_context import build_local_context
from collegium.common.web.errors import DatabaseUnavailableError
from collegium.verify.anchors import read_anchors
from contracts.audit.integrity import RESTORE, Gap
from contracts.audit.log import AuditRow
from contracts.digests import Digest
from contracts.protocol.deployment import Deployment, find_earlier_version, raise_for_other_version
from contracts.versions import HUB_SETTINGS
from deploy.hub import chain, steps
from deploy.hub.backup import (
    ARTIFACTS_PREFIX,
    CHAIN_ENTRY,
    DEPLOYMENT_ENTRY,
    KEYS_PREFIX,
    RETIRED_PREFIX,
    REVISION_ENTRY,
    list_key_files,
)
from deploy.hub.builtin_chain.service import ensure_chain_runs, restore_chain
from deploy.hub.database_dump import dump_file_name, restore_database
from deploy.hub.doctor import is_worker_running
from deploy.hub.folders import PUBLIC_MODE, install_file, make_folders, sqlite_file
from deploy.hub.init import lock_hub
from deploy.hub.ports import is_port_in_use
from deploy.hub.retirement import get_archive_folder, list_open_tasks, retire_contracts
from orchestrator.audit.queries import AuditRepository
from orchestrator.audit.tables import AuditEpoch
from orchestrator.chain.outbox.tables import IntentRow, TransactionRow
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.reader import RpcChainReader
from orchestrator.cli.server import restore_marker, trust_ca_file
from orchestrator.cli.system_users import find_service_user
from orchestrator.common.clock import SystemClock
from orchestrator.composition import open_artifacts, open_database
from orchestrator.database.tables import Lease
from orchestrator.governance.enrolment.tables import InviteRecord
from orchestrator.identity.tables import (
    ChallengeKeyRow,
    PasskeyRecord,
    SessionRecord,
    TokenRecord,
    UserRecord,
)
from orchestrator.migrations.migrate import migrate
from orchestrator.migrations.revision import revisions
from orchestrator.settings import Settings, build_settings
from orchestrator.worker.indexer import Indexer

_RETIRED_FILE = re.compile(r"contracts-\d+(/\w[\w.]*)+")


def restore(config: Path, backup: BackupReader, *, may_replace: bool) -> steps.StatusLines:
    """Replace a stopped hub's database with a backup, restore artifacts and keys, and index the chain.

    Revokes all API tokens, sessions, passkeys and open invites, and writes new admin and auditor
    tokens. Lost audit log rows are recorded as a gap. This is a generator: the work happens as it is
    iterated. If it is interrupted, the hub refuses to start until the restore is repeated.

    Contracts of an earlier version are retired, as in an upgrade.

    Args:
        config: The path of hub.toml. It and the keys are taken from the backup only if they are missing.
        backup: The backup.
        may_replace: Allow overwriting a database that is not empty.

    Yields:
        A description of each completed step.

    Raises:
        CommandError: The backup is incompatible, the hub is running, or it has data and ``may_replace`` is
            false.
    """
    if config.exists():
        text = config.read_bytes()
    else:
        text = migrate_settings(config, decode_text(backup.settings), HUB_SETTINGS).encode()
    settings = trust_ca_file(
        build_settings(read_values(config, Settings.model_fields, decode_text(text)), config)
    )
    version = find_earlier_version(backup.read_data(DEPLOYMENT_ENTRY))
    deployment = None if version else _parse_deployment(backup)
    _require_compatible(settings, backup, version)
    has_chain = CHAIN_ENTRY in backup.list_data()
    with lock_hub(config), ExitStack() as stack:
        yield from steps.write_settings(config, text, settings)
        make_folders(settings)
        hub = find_service_user(settings)
        for name, (file, mode, is_hubs) in list_key_files(settings, config).items():
            if name in backup.list_data(KEYS_PREFIX) and not file.exists():
                install_file(file, backup.read_data(KEYS_PREFIX + name), mode, hub if is_hubs else None)
                yield f"from the backup: {file}"
        with acting_as(find_service_user(settings)):
            relayer = chain.read_relayer_address(settings)
        if deployment is not None and not has_chain:
            chain.require_contracts(settings.chain_rpc_url(), deployment)
        require_stopped(settings)
        if not (may_replace or restore_marker(settings).exists() or _is_empty(settings)):
            message = "the database is not empty: back it up with `collegium hub backup`, then add --replace"
            raise CommandError(message, code="not_empty", exit_code=ExitCode.REFUSED)
        may_lack_blocks = has_chain and restore_chain(settings, backup.read_data(CHAIN_ENTRY))
        if may_lack_blocks:
            yield "the chain as of the backup: nodes that saw later blocks stop (see docs/how-to/chains.md)"
        elif has_chain:
            yield "the hub's own chain, which has every block of the backup"
        if deployment is not None and has_chain:
            stack.enter_context(ensure_chain_runs(settings))
            chain.require_contracts(settings.chain_rpc_url(), deployment)
        yield from _load_artifacts(settings, backup)
        yield from _load_retired_tasks(settings, backup)

        dump_digest = _load_database(settings, backup)
        if version:
            if running := ", ".join(list_open_tasks(settings)):
                yield f"an archive with the open task(s) {running}, which only the earlier release can finish"
            yield from retire_contracts(settings, version)
        with acting_as(find_service_user(settings)):
            migrate(settings.database_url)
            report = _revoke_credentials(settings)
            gap = _resume_audit_log(settings, deployment, dump_digest, relayer)
            if deployment is not None:
                _catch_up(settings, deployment)
                report += _describe_open_tasks(settings) if may_lack_blocks else []
            for role in ("admin", "auditor"):
                (settings.token_folder / role).unlink(missing_ok=True)
        if deployment is not None:
            yield "the database, brought up to date with the chain: networks dismissed on it stay locked out"
        yield from report
        if gap is not None:
            yield f"an audit log entry that records the gap: {gap.reason}"
        yield from joined(
            steps.ensure_keys(settings),
            steps.ensure_certificates(settings, config),
            steps.ensure_service_files(settings, config),
            steps.ensure_tokens(settings),
        )
        restore_marker(settings).unlink()


def require_stopped(settings: Settings) -> None:
    """Raise ``CommandError`` if the hub is running: its API port is in use, or a worker is active anywhere.

    A worker counts as active while its lock row in the database has not expired. Passes if the database is
    unreachable.
    """
    try:
        # After an interrupted restore, the lease is the stale one from the backup.
        has_lease = not (restore_marker(settings).exists() or _is_empty(settings))
        runs = is_port_in_use((settings.host, settings.port)) or (has_lease and is_worker_running(settings))
    except DatabaseUnavailableError:
        runs = False  # the database is unusable; the next step reports why
    if runs:
        message = f"the hub is running: stop it first (a killed worker's lease lasts {settings.lease_s} s)"
        raise CommandError(message, code="hub_runs", exit_code=ExitCode.REFUSED)


def _is_empty(settings: Settings) -> bool:
    file = sqlite_file(settings)
    return not file.exists() if file is not None else steps.read_schema_revision(settings) is None


def _parse_deployment(backup: BackupReader) -> Deployment:
    try:
        return Deployment.model_validate_json(backup.read_data(DEPLOYMENT_ENTRY))
    except ValidationError as error:
        raise_for_other_version(error)
        raise bad_input("the backup's deployment is invalid: use another backup", "invalid_backup") from None


def _require_compatible(settings: Settings, backup: BackupReader, earlier_version: int | None) -> None:
    """Raise ``CommandError`` unless this version can restore the backup with these settings."""
    # Not the manifest's version: the backup that a later release's `upgrade` makes must allow a rollback.
    if backup.read_data(REVISION_ENTRY).decode() not in revisions():
        raise bad_input(
            "the backup is from another version of Collegium: install that version", "unknown_schema"
        )
    if dump_file_name(settings) not in backup.list_data():
        raise bad_input("the backup is from a different kind of database than database_url", "other_hub")
    if settings.deployment_file.exists() and not _has_same_contracts(settings, backup):
        raise bad_input(
            f"the backup belongs to different contracts than {settings.deployment_file}", "other_hub"
        )
    archive = earlier_version and get_archive_folder(settings, earlier_version)
    if archive and archive.exists() and not restore_marker(settings).exists():
        raise bad_input(f"{archive} may be newer than the backup: move it away first", "not_empty")


def _has_same_contracts(settings: Settings, backup: BackupReader) -> bool:
    own, saved = settings.read_deployment_file(), backup.read_data(DEPLOYMENT_ENTRY)
    if find_earlier_version(own) or find_earlier_version(saved):
        return bool(json.loads(own) == json.loads(saved))
    return settings.deployment() == _parse_deployment(backup)


def _load_retired_tasks(settings: Settings, backup: BackupReader) -> steps.StatusLines:
    """Copy the archives of earlier contracts, keeping any files that are already there."""
    names = backup.list_data(RETIRED_PREFIX)
    if not all(map(_RETIRED_FILE.fullmatch, names)):
        raise bad_input("the backup's retired tasks are invalid: use another backup", "invalid_backup")
    for name in names:
        if not (file := settings.state_folder / name).exists():
            (settings.state_folder / Path(name).parts[0]).mkdir(mode=0o700, exist_ok=True)
            file.parent.mkdir(parents=True, exist_ok=True)
            with backup.open_data(RETIRED_PREFIX + name) as entry, atomic_writer(file) as copy:
                shutil.copyfileobj(entry, copy)
    if names:
        yield f"{len(names)} files of retired tasks in {settings.state_folder}"


def _load_artifacts(settings: Settings, backup: BackupReader) -> steps.StatusLines:
    """Copy the backup's artifacts into the store, keeping any that are already there."""
    digests = TypeAdapter(list[Digest]).validate_python(backup.list_data(ARTIFACTS_PREFIX))
    with acting_as(find_service_user(settings)):
        store = open_artifacts(settings)
        for digest in digests:
            with backup.open_data(ARTIFACTS_PREFIX + digest) as file:
                store.put(digest, read_chunks(file))
    yield f"{len(digests)} artifacts in {settings.artifact_folder}"


def _load_database(settings: Settings, backup: BackupReader) -> str:
    """Mark the restore as started, replace the database, and return the digest of its dump."""
    # pg_restore needs a real file.
    with tempfile.TemporaryFile(dir=settings.state_folder) as dump:
        with backup.open_data(dump_file_name(settings)) as entry:
            shutil.copyfileobj(entry, dump)
        dump.seek(0)
        digest = f"0x{hashlib.file_digest(dump, 'sha256').hexdigest()}"
        dump.seek(0)
        install_file(restore_marker(settings), b"", PUBLIC_MODE)
        install_file(settings.deployment_file, backup.read_data(DEPLOYMENT_ENTRY), PUBLIC_MODE)
        restore_database(settings, dump)
    return digest


def _revoke_credentials(settings: Settings) -> list[str]:
    """Delete every credential, because any may have been revoked since the backup; return what to do next."""
    with closing(open_database(settings)) as database, database.write() as unit:
        query = select(UserRecord).filter_by(sign_in_method="passkey").order_by(UserRecord.id)
        users = [f"{user.name} ({user.role})" for user in unit.scalars(query)]
        # The challenge key goes too: the record of which signed challenges were used is lost.
        for table in (SessionRecord, TokenRecord, PasskeyRecord, ChallengeKeyRow):
            unit.execute(delete(table))
        unit.execute(delete(InviteRecord).where(InviteRecord.enrolment.is_(None)))
    report = ["all tokens, sessions, sign-in links, passkeys and open invites are revoked"]
    if users:
        report += [
            f"these users need a new passkey, unless they have left since the backup: {', '.join(users)}",
            "let an admin back in with `collegium admin dashboard-link --user NAME`; under Settings, Users, "
            "that admin removes departed users and creates a link for each of the others",
        ]
    if settings.oidc_issuer is not None:
        report.append("single sign-on works immediately: check that oidc_roles in hub.toml is still right")
    return report


def _catch_up(settings: Settings, deployment: Deployment) -> None:
    """Index the chain before the hub can start, or a dismissed network could sign in until the worker has."""
    reader = RpcChainReader(EndpointPool(settings.chain_rpc_urls()), deployment)
    with closing(open_database(settings)) as database:
        Indexer(database, reader, SystemClock(), deployment.block, settings.confirmations).run_once()


def _describe_open_tasks(settings: Settings) -> list[str]:
    """Return how to go on with each open task. Only the nodes know whether the backup lacks blocks."""
    with closing(open_database(settings)) as database, database.read() as unit:
        return [
            f"task {task.task} is back at {task.rounds_played} of {task.terms.rounds} rounds. If nodes saw "
            "later blocks, it waits until they run `collegium node revoke --accept-chain` and approve it "
            f"again, or the council cancels it (`collegium api cancel_task task={task.task}`)"
            for task in unit[ProjectionRepository].tasks()
            if not task.is_over
        ]


def _resume_audit_log(
    settings: Settings, deployment: Deployment | None, dump_digest: str, relayer: str
) -> Gap | None:
    """Continue the audit log after its last on-chain anchor, and return the gap if rows were lost."""
    now_unix_s = SystemClock().now_unix_s()
    with closing(open_database(settings)) as database:
        with database.read() as unit:
            senders = {relayer, *unit.scalars(select(TransactionRow.sender).distinct())}
        epochs = read_anchors(settings.chain_rpc_url(), deployment, sorted(senders)) if deployment else []
        epoch = max(epochs, key=lambda each: each.last, default=None)
        with database.write() as unit:
            unit.execute(delete(Lease))
            last, closed, gap = unit[AuditRepository].last(), unit[AuditRepository].last_epoch(), None
            if epoch is not None and (closed is None or closed.first <= epoch.last):
                # Everything that this database still wants to anchor is already on chain.
                unit.execute(delete(AuditEpoch).where(AuditEpoch.first > epoch.first))
                unit.merge(AuditEpoch(epoch.first, epoch.last, epoch.root, now_unix_s))
                is_open = IntentRow.block_number.is_(None)
                unit.execute(delete(IntentRow).where(IntentRow.key.startswith("anchor:"), is_open))
            if epoch is not None and last is not None and last.number < epoch.last:
                gap = Gap(last.number + 1, epoch.last)
                last = last.model_copy(update={"number": gap.last})
            entry = build_local_context(RESTORE).entry("done", now_unix_s)
            facts = {"reason": gap and gap.reason, "body_digest": dump_digest}
            unit.add(AuditLogRow(**AuditRow.after(last, **dict(entry) | facts).model_dump()))
    return gap
