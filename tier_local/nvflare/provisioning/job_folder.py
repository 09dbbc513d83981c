"""Writer of NVFlare job folders, which hold only configuration.

The classes that a job names are installed and allow-listed on the server and the sites. A site can therefore
reject every job that brings code and still take part.
"""

import json
from collections.abc import Sequence
from pathlib import Path

CONTROLLER_CLASS = "tier_local.nvflare.controller.InnerRoundController"
EXECUTOR_CLASS = "tier_local.nvflare.executor.HospitalExecutor"
CONFIG_FOLDER = "config"
TRAIN_TASK, EVALUATE_TASK = "train", "evaluate"

SITE_CONFIG_FILE = "config_fed_client.json"

_TASK_REQUEST_SECONDS = 0.01
"""A site's pause between task requests. The server holds each one open (`patches.long_polling`)."""
_SERVER_APP, _SITE_APP = "server", "site"
_NVFLARE_SERVER_NAME = "server"


def write_job_folder(parent: Path, name: str, sites: Sequence[str], min_sites: int) -> Path:
    """Write the folder that is submitted to NVFlare as a standing job, and return its path.

    Equal arguments produce identical files.

    Args:
        parent: The folder in which to create it.
        name: The name that the server's dispatcher gave the standing job.
        sites: The sites at which it runs.
        min_sites: Number of them that must be connected for it to start.
    """
    folder = parent / name
    server, site = folder / _SERVER_APP / CONFIG_FOLDER, folder / _SITE_APP / CONFIG_FOLDER
    for config in (server, site):
        config.mkdir(parents=True)
    _write_json(
        folder / "meta.json",
        {
            "name": name,
            "deploy_map": {_SERVER_APP: [_NVFLARE_SERVER_NAME], _SITE_APP: list(sites)},
            "min_clients": min_sites,
            "resource_spec": {},
        },
    )
    _write_json(
        server / "config_fed_server.json",
        {
            "format_version": 2,
            "server": {"task_request_interval": _TASK_REQUEST_SECONDS},
            "workflows": [{"id": "inner_round", "path": CONTROLLER_CLASS, "args": {}}],
            "components": [],
        },
    )
    (site / SITE_CONFIG_FILE).write_bytes(SITE_CONFIG)
    return folder


def _write_json(path: Path, value: object) -> None:
    path.write_bytes(_json(value))


def _json(value: object) -> bytes:
    return (json.dumps(value, indent=2, sort_keys=True) + "\n").encode()


SITE_CONFIG = _json(
    {
        "format_version": 2,
        "executors": [
            {"tasks": [TRAIN_TASK, EVALUATE_TASK], "executor": {"path": EXECUTOR_CLASS, "args": {}}}
        ],
        "components": [],
    }
)
"""The only file that a job deploys to a site. Sites reject any other (`patches.admin_commands`)."""
