"""``collegium hub upgrade``: adapt a hub to a newly installed version."""

from pathlib import Path

from collegium.common.cli.output import bad_input
from collegium.common.machine.backup_archive import BackupRequest
from collegium.common.system.privileges import acting_as
from contracts.protocol.deployment import find_earlier_version
from deploy.hub import chain, steps
from deploy.hub.backup import back_up_hub
from deploy.hub.builtin_chain.service import ensure_chain_runs
from deploy.hub.folders import make_folders
from deploy.hub.init import lock_hub
from deploy.hub.restore import require_stopped
from deploy.hub.retirement import awaits_new_contracts, require_ended_tasks, retire_contracts
from orchestrator.cli.server import audit_local_operation, require_no_restore
from orchestrator.cli.system_users import find_service_user
from orchestrator.migrations.revision import revisions
from orchestrator.settings import Settings


def upgrade(settings: Settings, config: Path, request: BackupRequest | None) -> steps.StatusLines:
    """Back up and migrate the database, renew certificates, and regenerate the service files.

    Contracts of an earlier version are retired, and ``collegium hub init`` must then deploy new ones.

    Args:
        settings: The hub's settings.
        config: The path of hub.toml.
        request: The backup to make first. It may be omitted if no migration is due.

    Yields:
        A description of each completed step.

    Raises:
        OtherContractVersionError: The contracts are of a later version.
        CommandError: The chain has other contracts, or a migration is due while the hub runs or without a
            backup.
    """
    with lock_hub(config):
        require_no_restore(settings)
        if (revision := steps.read_schema_revision(settings)) is None:
            raise bad_input("the database is empty: run `collegium hub init`", "no_hub")
        is_retired = revision == revisions()[-1] and awaits_new_contracts(settings)
        version = None if is_retired else find_earlier_version(settings.read_deployment_file())
        if request is not None and (is_retired or version):
            message = "this release archives the old contracts, and backs up only a hub with new ones"
            raise bad_input(f"{message}: omit --out", "bad_usage")
        if version:
            require_stopped(settings)
            require_ended_tasks(settings)
            yield from retire_contracts(settings, version)
        elif not is_retired:
            yield from _migrate(settings, config, request, is_due=revision != revisions()[-1])
        make_folders(settings)
        yield from steps.ensure_certificates(settings, config)
        yield from steps.ensure_service_files(settings, config, overwrite=True)


def _migrate(
    settings: Settings, config: Path, request: BackupRequest | None, *, is_due: bool
) -> steps.StatusLines:
    with ensure_chain_runs(settings):
        chain.require_contracts(settings.chain_rpc_url(), settings.deployment())
    if is_due:
        require_stopped(settings)
        if request is None:
            message = "the database needs a migration, and a backup before it: give --out and --recipient"
            raise bad_input(message, "backup_required")
    if request is not None:
        # No migration changes an artifact.
        back_up_hub(settings, config, request, with_artifacts=False)
        yield f"a backup without artifacts: {request.path}"
    if is_due:
        yield f"the database's tables, revision {steps.migrate_database(settings)}"
    if request is not None:
        # The backup has the hub's keys. Only now does the log have this version's schema.
        with acting_as(find_service_user(settings)):
            audit_local_operation(settings, "backup")
