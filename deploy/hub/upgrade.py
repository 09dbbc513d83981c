"""``collegium hub upgrade``: adapt a hub to a newly installed version."""

from pathlib import Path

from collegium.common.cli.output import bad_input
from collegium.common.machine.backup_archive import BackupRequest
from collegium.common.system.privileges import acting_as
from deploy.hub import chain, steps
from deploy.hub.backup import back_up_hub
from deploy.hub.builtin_chain.service import ensure_chain_runs
from deploy.hub.folders import make_folders
from deploy.hub.init import lock_hub
from deploy.hub.restore import require_stopped
from orchestrator.cli.server import audit_local_operation, require_no_restore
from orchestrator.cli.system_users import find_service_user
from orchestrator.migrations.revision import revisions
from orchestrator.settings import Settings


def upgrade(settings: Settings, config: Path, request: BackupRequest | None) -> steps.StatusLines:
    """Back up and migrate the database, renew certificates, and regenerate the service files.

    Args:
        settings: The hub's settings.
        config: The path of hub.toml.
        request: The backup to make first. It may be omitted if no migration is due.

    Yields:
        A description of each completed step.

    Raises:
        OtherContractVersionError: The contracts are of another version.
        CommandError: The chain has other contracts, or a migration is due while the hub runs or without a
            backup.
    """
    with lock_hub(config):
        require_no_restore(settings)
        if (revision := steps.read_schema_revision(settings)) is None:
            raise bad_input("the database is empty: run `collegium hub init`", "no_hub")
        # Contracts are immutable, so a version built for different ones must not touch this hub.
        with ensure_chain_runs(settings):
            chain.require_contracts(settings.chain_rpc_url(), settings.deployment())
        is_old = revision != revisions()[-1]
        if is_old:
            require_stopped(settings)
            if request is None:
                message = "the database needs a migration, and a backup before it: give --out and --recipient"
                raise bad_input(message, "backup_required")
        if request is not None:
            # No upgrade changes an artifact.
            back_up_hub(settings, config, request, with_artifacts=False)
            yield f"a backup without artifacts: {request.path}"
        if is_old:
            yield f"the database's tables, revision {steps.migrate_database(settings)}"
        if request is not None:
            # The backup has the hub's keys. Only now does the log have this version's schema.
            with acting_as(find_service_user(settings)):
                audit_local_operation(settings, "backup")
        make_folders(settings)
        yield from steps.ensure_certificates(settings, config)
        yield from steps.ensure_service_files(settings, config, overwrite=True)
