"""A hospital's REST API: the routes of its operations, its console, and what its process needs."""

import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from prometheus_client import Gauge

from collegium.common.http.proxies import apply_proxy_settings
from collegium.common.machine.api.app import Health, MachineApi
from collegium.common.machine.api.notifications import NotifySettings
from collegium.common.machine.operations.routes import build_routers
from collegium.common.system.api_settings import ApiSettings
from collegium.common.system.sandbox import Sandbox
from tier_local.hospital import console, sign_in
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.operations import OPERATIONS
from tier_local.hospital.resources import measure_resources
from tier_local.learning.plugins.environment import list_pip_paths
from tier_local.nvflare.runners.sandbox_profiles import build_site_profile


def _configure(file: Path) -> tuple[ApiSettings | None, Sandbox]:
    settings = Hospital.load(file).settings
    if settings.oidc is not None:
        apply_proxy_settings(settings.proxy_url, settings.no_proxy)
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


def _add_metrics(file: Path, gauge: Callable[..., Gauge]) -> None:
    """Add numbers about the machine. None counts records or names a data set."""
    resources = measure_resources(Hospital.load(file))
    warnings = gauge(
        "warning", "Something that needs attention, although the site may still work.", "warning"
    )
    for code in resources.list_warnings():
        warnings.labels(code).set(1)
    free = gauge("free_bytes", "Free space of the fullest disk, the memory, or a GPU's memory.", "resource")
    size = gauge("size_bytes", "Total size of that resource.", "resource")
    gpus = {f"gpu{index}": each for index, each in enumerate(resources.gpus or ())}
    for name, each in {"disk": resources.disk, "memory": resources.memory, **gpus}.items():
        free.labels(name).set(each.free_bytes)
        size.labels(name).set(each.total_bytes)
    if (epsilon := resources.epsilon) is not None:
        gauge("epsilon_spent", "The most that all tasks have spent of a patient's budget.").set(epsilon.spent)
        gauge("epsilon_limit", "Each patient's privacy budget.").set(epsilon.limit)
    if (ahead_s := resources.clock_ahead_s) is not None:
        gauge("clock_ahead_seconds", "The site's clock minus the consortium's time.").set(ahead_s)


def _read_notify_settings(file: Path) -> NotifySettings:
    settings = Hospital.load(file).settings
    return NotifySettings(f"hospital {settings.name}", settings.notify, settings.notify_after_minutes)


API = MachineApi(
    "Collegium hospital",
    (*build_routers("hospital", OPERATIONS, Hospital.load), sign_in.router, console.router),
    _configure,
    Hospital.load,
    _read_health,
    lambda file: Hospital.load(file).list_tasks(),
    _read_notify_settings,
    add_metrics=_add_metrics,
)
