"""``collegium hub restore``: rebuild a hub from a backup, which may be behind the chain.

Tasks, rounds and members are indexed from the chain again. Audit rows cannot be recovered that way: the log
resumes after the last anchored row, with an entry that records the gap.
"""

from collections.abc import Sequence
from contextlib import ExitStack, closing
from itertools import chain as joined
from pathlib import Path

from pyrage.x25519 import Identity
from sqlalchemy import delete, select

from collegium.common.access.audit_log import AuditLogRow
from collegium.common.chain.client import EndpointPool
from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError, bad_input, print_status
from collegium.common.machine.encryption import UNENCRYPTED_NOTICE, read_chunks
from collegium.common.system.privileges import acting_as
from collegium.common.system.settings_file import migrate_settings, read_values
from collegium.common.system.text_file import decode_text
from collegium.common.web.audit_context import build_local_context
from collegium.common.web.errors import DatabaseUnavailableError
from collegium.verify.anchors import read_anchors
from contracts.audit.integrity import RESTORE, Gap
from contracts.audit.log import AuditRow
from contracts.versions import HUB_SETTINGS
from deploy.hub import chain, steps
from deploy.hub.backup import (
    CHAIN_FILE,
    MANIFEST_FILE,
    SETTINGS_FILE,
    BackupManifest,
    BackupReader,
    list_key_files,
)
from deploy.hub.builtin_chain.service import ensure_chain_runs, restore_chain
from deploy.hub.database_dump import dump_file_name, restore_database
from deploy.hub.doctor import is_worker_running
from deploy.hub.folders import PUBLIC_MODE, install_file, make_folders, sqlite_file
from deploy.hub.init import lock_hub
from deploy.hub.ports import is_port_in_use
from orchestrator.audit.queries import AuditRepository
from orchestrator.audit.tables import AuditEpoch
from orchestrator.chain.outbox.tables import IntentRow, TransactionRow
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


def restore(
    config: Path, folder: Path, keys: Path | None, identities: Sequence[Identity], *, may_replace: bool
) -> steps.Progress:
    """Replace a stopped hub's database with a backup, restore artifacts and keys, and index the chain.

    Revokes all API tokens, sessions, passkeys and open invites, and writes new admin and auditor
    tokens. Lost audit log rows are recorded as a gap. This is a generator: the work happens as it is
    iterated. If it is interrupted, the hub refuses to start until the restore is repeated.

    Args:
        config: The path of hub.toml; it is taken from ``keys`` if missing.
        folder: The data backup.
        keys: The key backup, needed on a new machine.
        identities: The private keys of both backups.
        may_replace: Allow overwriting a database that is not empty.

    Yields:
        A description of each completed step.

    Raises:
        CommandError: The backup is damaged, incompatible or for another key, the hub is running, or it has
            data and ``may_replace`` is false.
    """
    data = BackupReader(folder, MANIFEST_FILE, identities)
    secrets = None if keys is None else BackupReader(keys, SETTINGS_FILE, identities)
    # Everything is decrypted once before the first change, so a wrong key or a damaged file changes nothing.
    backup = data.verify()
    if config.exists():
        source, text = config, config.read_bytes()
    elif secrets is not None:
        source = secrets.folder
        text = migrate_settings(source, decode_text(secrets.read(SETTINGS_FILE)), HUB_SETTINGS).encode()
    else:
        raise bad_input(f"there is no {config}: give the key backup with --keys", "no_hub")
    settings = trust_ca_file(
        build_settings(read_values(source, Settings.model_fields, decode_text(text)), config)
    )
    _require_compatible(settings, backup)
    key_files = list_key_files(settings, config)
    saved = {name: secrets.read(name) for name in key_files if secrets is not None and secrets.has(name)}
    for each in (data, secrets):
        if each is not None and not each.is_encrypted:
            print_status(f"{each.folder} {UNENCRYPTED_NOTICE}")
    with lock_hub(config), ExitStack() as stack:
        yield from steps.write_settings(config, text, settings)
        make_folders(settings)
        hub = find_service_user(settings)
        for name, (file, mode, is_hubs) in key_files.items():
            if name in saved and not file.exists():
                install_file(file, saved[name], mode, hub if is_hubs else None)
                yield f"from the key backup: {file}"
        with acting_as(find_service_user(settings)):
            relayer = chain.read_relayer_address(settings)
        if backup.chain_sha256 is None:
            chain.require_contracts(settings.chain_rpc_url(), backup.deployment)
        require_stopped(settings)
        if not (may_replace or restore_marker(settings).exists() or _is_empty(settings)):
            message = "the database is not empty: back it up with `collegium hub backup`, then add --replace"
            raise CommandError(message, code="not_empty", exit_code=ExitCode.REFUSED)
        if backup.chain_sha256 is not None:
            yield restore_chain(settings, data.read(CHAIN_FILE))
            stack.enter_context(ensure_chain_runs(settings))
            chain.require_contracts(settings.chain_rpc_url(), backup.deployment)
        yield from _load_artifacts(settings, backup, data)

        with data.open(backup.database, settings.state_folder) as dump:
            install_file(restore_marker(settings), f"{folder}\n".encode(), PUBLIC_MODE)
            install_file(settings.deployment_file, backup.deployment.to_json(), PUBLIC_MODE)
            restore_database(settings, dump)
        with acting_as(find_service_user(settings)):
            migrate(settings.database_url)
            report = _revoke_credentials(settings)
            gap = _resume_audit_log(settings, backup, relayer)
            _catch_up(settings, backup)
            for role in ("admin", "auditor"):
                (settings.token_folder / role).unlink(missing_ok=True)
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


def _require_compatible(settings: Settings, backup: BackupManifest) -> None:
    if backup.revision not in revisions():
        raise bad_input(
            "the backup is from another version of Collegium: install that version", "unknown_schema"
        )
    if backup.database != dump_file_name(settings):
        raise bad_input(
            f"{backup.database} is from a different kind of database than database_url", "other_hub"
        )
    if settings.deployment_file.exists() and settings.deployment() != backup.deployment:
        raise bad_input(
            f"the backup belongs to different contracts than {settings.deployment_file}", "other_hub"
        )


def _load_artifacts(settings: Settings, backup: BackupManifest, data: BackupReader) -> steps.Progress:
    """Copy the backup's artifacts into the store, keeping any that are already there."""
    with acting_as(user := find_service_user(settings)):
        store = open_artifacts(settings)
    for digest in backup.artifacts:
        # Only root can read the backup, so open the file before switching to the hub's user.
        with data.open(data.name_artifact(digest), settings.state_folder) as file, acting_as(user):
            store.put(digest, read_chunks(file))
    yield f"{len(backup.artifacts)} artifacts in {settings.artifact_folder}"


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


def _catch_up(settings: Settings, backup: BackupManifest) -> None:
    """Index the chain before the hub can start, or a dismissed network could sign in until the worker has."""
    reader = RpcChainReader(EndpointPool(settings.chain_rpc_urls()), backup.deployment)
    with closing(open_database(settings)) as database:
        Indexer(database, reader, SystemClock(), backup.deployment.block, settings.confirmations).run_once()


def _resume_audit_log(settings: Settings, backup: BackupManifest, relayer: str) -> Gap | None:
    """Continue the audit log after its last on-chain anchor, and return the gap if rows were lost."""
    now_unix_s = SystemClock().now_unix_s()
    with closing(open_database(settings)) as database:
        with database.read() as unit:
            senders = {relayer, *unit.scalars(select(TransactionRow.sender).distinct())}
        epochs = read_anchors(settings.chain_rpc_url(), settings.deployment(), sorted(senders))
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
            facts = {"reason": gap and gap.reason, "body_digest": f"0x{backup.database_sha256}"}
            unit.add(AuditLogRow(**AuditRow.after(last, **dict(entry) | facts).model_dump()))
    return gap
