"""A hospital's REST API: the routes of its operations, its console, and what its process needs."""

import os
from dataclasses import replace
from pathlib import Path

from collegium.common.machine.api.app import Health, MachineApi
from collegium.common.machine.api.notifications import NotifySettings
from collegium.common.machine.operations.routes import build_routers
from collegium.common.system.api_settings import ApiSettings
from collegium.common.system.sandbox import Sandbox
from tier_local.hospital import console
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.operations import OPERATIONS
from tier_local.learning.plugins.environment import list_pip_paths
from tier_local.nvflare.runners.sandbox_profiles import build_site_profile


def _configure(file: Path) -> tuple[ApiSettings | None, Sandbox]:
    settings = Hospital.load(file).settings
    # The doctor's trial starts inside this sandbox, so it must permit all that the site's does.
    site = build_site_profile(settings.site_file())
    writable = (*site.write, settings.kit, settings.policy_file.parent, settings.model_cache)
    readable = (*site.read, *list_pip_paths())
    return settings.api, replace(
        site,
        read=readable,
        write=tuple(filter(os.path.exists, writable)),
        keep_folders=(),
        loopback_only=False,
    )


def _read_health(file: Path) -> Health:
    status = Hospital.load(file).read_status()
    version = status.version if status.connection.is_connected else None
    return Health(status.problems, {status.name: version}, status.certificate_expires_unix_s)


def _read_notify_settings(file: Path) -> NotifySettings:
    settings = Hospital.load(file).settings
    return NotifySettings(f"hospital {settings.name}", settings.notify, settings.notify_after_minutes)


API = MachineApi(
    "Collegium hospital",
    (*build_routers("hospital", OPERATIONS, Hospital.load), console.router),
    _configure,
    Hospital.load,
    _read_health,
    lambda file: Hospital.load(file).list_tasks(),
    _read_notify_settings,
)
