"""``collegium hub upgrade``: adapt a hub to a newly installed version."""

from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from collegium.common.cli.output import bad_input
from collegium.common.machine.encryption import parse_recipients
from deploy.hub import chain, steps
from deploy.hub.backup import back_up_data
from deploy.hub.builtin_chain.service import ensure_chain_runs
from deploy.hub.folders import make_folders
from deploy.hub.init import lock_hub
from deploy.hub.restore import require_stopped
from orchestrator.cli.server import require_no_restore
from orchestrator.migrations.revision import revisions
from orchestrator.settings import Settings


def upgrade(
    settings: Settings, config: Path, out: Path | None, public_keys: Sequence[str] | None
) -> steps.Progress:
    """Back up and migrate the database, renew certificates, and regenerate the service files.

    Args:
        settings: The hub's settings.
        config: The path of hub.toml.
        out: A new folder for the backup; None creates one in the state folder.
        public_keys: The backup's recipients. They may be omitted if no migration is due.

    Yields:
        A description of each completed step.

    Raises:
        OtherContractVersionError: The contracts are of another version.
        CommandError: The chain has other contracts, or a migration is due while the hub runs or without a
            recipient.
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
        if is_old or out or public_keys:
            out = out or settings.state_folder / "backups" / f"{datetime.now(UTC):%Y-%m-%dT%H%M%S}-{revision}"
            # No upgrade changes an artifact.
            back_up_data(settings, out, parse_recipients(public_keys), with_artifacts=False)
            yield f"a backup of the database: {out}"
        if is_old:
            yield f"the database's tables, revision {steps.migrate_database(settings)}"
        make_folders(settings)
        yield from steps.ensure_certificates(settings, config)
        yield from steps.ensure_service_files(settings, config, overwrite=True)
