"""Pauses a hospital's site. That needs no valid policy or settings, no lock and no free disk block."""

import os
from contextlib import suppress
from pathlib import Path

from collegium.common.cli.output import CommandError
from collegium.common.system.files import sync_folder
from tier_local.common.errors import InvalidInputError
from tier_local.nvflare.provisioning.hospital import HospitalSettings
from tier_local.nvflare.provisioning.kit import SITE_FILES_FOLDER
from tier_local.site.policy.schema import PAUSE_FILE
from tier_local.site.settings import SiteFile


def pause_site(settings_file: Path) -> None:
    """Pause all work, even within a round. The pause survives a restart.

    Raises:
        CommandError: A pause file cannot be created.
    """
    failures = []
    for file in _find_pause_files(settings_file):
        try:
            with suppress(FileExistsError):
                os.close(os.open(file, os.O_CREAT | os.O_EXCL, 0o600))
            sync_folder(file.parent)
        except OSError as error:
            failures.append(f"{file}: {error.strerror}")
    if failures:
        remedy = "create the file as root, or stop the site with `collegium hospital stop`"
        raise CommandError(
            f"the site may still be working ({'; '.join(failures)}): {remedy}", code="not_paused"
        )


def resume_site(settings_file: Path) -> None:
    """Allow work again."""
    for file in _find_pause_files(settings_file):
        with suppress(FileNotFoundError):
            file.unlink()
            sync_folder(file.parent)


def _find_pause_files(settings_file: Path) -> list[Path]:
    """Return the pause file that a running site checks, and the one for its next start, if they differ."""
    try:
        settings = HospitalSettings.read(settings_file)
        kit, policy_file = settings.kit, settings.policy_file
    except InvalidInputError:
        # A running site outlives an invalid edit of its settings.
        kit, policy_file = (
            settings_file.parent / HospitalSettings.model_fields[name].default
            for name in ("kit", "policy_file")
        )
    folders = []
    for file in (kit / SITE_FILES_FOLDER).glob("*.json"):
        with suppress(InvalidInputError):
            folders.append(SiteFile.load(file.parent, file.stem).policy_file.parent)
    existing = dict.fromkeys(filter(os.path.exists, (*folders, policy_file.parent)))
    return [folder / PAUSE_FILE for folder in existing or [policy_file.parent]]
