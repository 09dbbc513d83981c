"""Backup and upgrade of a hospital's installation."""

import shutil
from contextlib import suppress
from pathlib import Path

from collegium.common.machine.backup_archive import BackupOutput, open_backup
from collegium.common.machine.commands import run_as_owner
from collegium.common.machine.maintenance import InstallationMaintenance, add_operator_files
from contracts.digests import ZERO_DIGEST
from tier_local.common.compile_cache import COMPILE_CACHE_FOLDER
from tier_local.common.errors import InvalidInputError, PolicyRefusalError
from tier_local.hospital.units import render_hospital_units
from tier_local.learning.plugins.store import upgrade_plugin
from tier_local.nvflare.provisioning.hospital import HospitalSettings, init_hospital
from tier_local.nvflare.provisioning.kit import CONFIG_FOLDERS
from tier_local.nvflare.runners.participant import upgrade_kit
from tier_local.site.policy import consent, egress
from tier_local.site.policy.approval import OFFERED_TASKS_FOLDER
from tier_local.site.policy.privacy_budget import RESTORED_FILE, update_marks
from tier_local.site.policy.schema import PAUSE_FILE, read_policy
from tier_local.site.settings import SITE_LOG_FILE
from tier_local.site.weights import RECOMPUTED_FOLDER

_RESTORE_NOTICE = (
    "The site is paused. The backup lacks the withdrawals, revoked approvals, policy changes and privacy "
    "budget spent since then, and it has no records or models. Bring these up to date, and then run "
    "`collegium hospital resume`. Private tasks also need `collegium hospital budget --recover`."
)


def back_up(file: Path, out: BackupOutput) -> list[str]:
    """Back up a site's settings, key, policy, egress log and consent ledger, and return notices about it."""
    run_as_owner(file.parent, type(None), lambda: _write_backup(file.resolve(), out))
    return ["It contains no records, checkpoints, models or plugins."]


def finish_restore(file: Path) -> None:
    """Mark the restored state, so that the site's sandbox cannot skip the recovery of the budget."""
    run_as_owner(file.parent, type(None), lambda: _mark_state(HospitalSettings.read(file)))


def upgrade(file: Path) -> dict[str, str]:
    """Adapt a stopped site's files to the installed version, and return its systemd units."""
    return render_hospital_units(file, run_as_owner(file.parent, HospitalSettings, lambda: _upgrade(file)))


def _write_backup(file: Path, out: BackupOutput) -> None:
    settings = HospitalSettings.read(file)
    state = settings.state_folder
    # A backup with an invalid policy could not be restored.
    read_policy(settings.policy_file)
    with open_backup(out, "hospital", file) as backup:
        add_operator_files(backup, file.parent, settings.api)
        backup.add_files(settings.policy_file)
        # A restored site starts paused, because it would train on records that were withdrawn since.
        backup.add_bytes(settings.policy_file.with_name(PAUSE_FILE), b"")
        backup.add_entries(settings.kit, *CONFIG_FOLDERS)
        backup.add_entries(state, consent.LEDGER_FILE, consent.KEY_FILE, OFFERED_TASKS_FOLDER, SITE_LOG_FILE)
        # Another CPU may round the initial adapter differently, and a running task no longer sends its file.
        backup.add_entries(state, RECOMPUTED_FOLDER)
        with egress.lock_egress_log(state) as log:
            backup.add_entries(state, egress.LOG_FILE, egress.HEAD_FILE)
            # Private tasks must not spend again what was spent after this row.
            marker, head = state / RESTORED_FILE, log.rows[-1].hash if log.rows else ZERO_DIGEST
            backup.add_bytes(marker, marker.read_bytes() if marker.exists() else head.encode())


def _upgrade(file: Path) -> HospitalSettings:
    settings = HospitalSettings.read(file)
    # Not left to `init_hospital`, which would replace a missing policy with the default one.
    for digest in read_policy(settings.policy_file).plugins:
        # `hospital plugin` reports one that must be installed again.
        with suppress(InvalidInputError, OSError):
            upgrade_plugin(digest, settings.model_cache)
    if settings.has_kit:
        upgrade_kit(settings.kit)
    # Another PyTorch would not use these kernels, and code that was planted there must not outlast a fix.
    shutil.rmtree(settings.state_folder / COMPILE_CACHE_FOLDER, ignore_errors=True)
    _mark_state(settings)
    return init_hospital(file, None)


def _mark_state(settings: HospitalSettings) -> None:
    """Give a log and a ledger that have no high-water marks their first ones."""
    update_marks(settings.state_folder)
    # The site and the doctor report an unusable ledger.
    with suppress(PolicyRefusalError), consent.open_ledger(settings.state_folder):
        pass


MAINTENANCE = InstallationMaintenance(
    "hospital",
    ("collegium-hospital.service", "collegium-hospital-api.service"),
    back_up,
    finish_restore,
    upgrade,
    _RESTORE_NOTICE,
)
