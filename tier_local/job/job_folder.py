"""Writer of NVFlare job folders, which hold configuration and adapters but no code.

The classes that a job names are installed and allow-listed on the server and the sites. A site can therefore
reject every job that brings code and still take part.
"""

import json
import math
from collections.abc import Mapping
from pathlib import Path

from contracts.adapter.manifest import Buffer
from tier_local.job.exchange import JOB_FILE, JobFile

JOB_NAME = "inner-round"
CONTROLLER_CLASS = "tier_local.job.controller.InnerRoundController"
EXECUTOR_CLASS = "tier_local.job.executor.HospitalExecutor"
CONFIG_FOLDER = "config"
TASK_REQUEST_SECONDS = 0.2
TRAIN_TASK, EVALUATE_TASK = "train", "evaluate"

SITE_CONFIG_FILE = "config_fed_client.json"

_CHUNK_BYTES = 8 << 20
"""NVFlare rejects files above 10 MiB in a job that has a submit token."""
_SERVER_APP, _SITE_APP = "server", "site"
_NVFLARE_SERVER_NAME = "server"


def write_job_folder(parent: Path, job: JobFile, spec: bytes, adapters: Mapping[str, Buffer]) -> Path:
    """Write the folder that is submitted to NVFlare as a job, and return its path.

    It holds the server's and the sites' configuration, the task spec, and the adapters in 8 MiB chunks, but
    no code. Equal arguments produce identical files.

    Args:
        parent: The folder in which to create it.
        job: The job's description.
        spec: The task spec's canonical JSON.
        adapters: File contents by adapter name, with the same keys as `job.adapters`.
    """
    folder = parent / JOB_NAME
    server, site = folder / _SERVER_APP / CONFIG_FOLDER, folder / _SITE_APP / CONFIG_FOLDER
    for config in (server, site):
        config.mkdir(parents=True)
    _write_json(
        folder / "meta.json",
        {
            "name": JOB_NAME,
            # If this were missing, NVFlare's simulator would repack the whole job in memory to add it.
            "job_folder_name": JOB_NAME,
            "deploy_map": {_SERVER_APP: [_NVFLARE_SERVER_NAME], _SITE_APP: list(job.sites)},
            "min_clients": job.min_sites,
            "resource_spec": {},
        },
    )
    _write_json(
        server / "config_fed_server.json",
        {
            "format_version": 2,
            # How often an idle site polls for a task; NVFlare's default is 2 seconds.
            "server": {"task_request_interval": TASK_REQUEST_SECONDS},
            "workflows": [{"id": "inner_round", "path": CONTROLLER_CLASS, "args": {}}],
            "components": [],
        },
    )
    (site / SITE_CONFIG_FILE).write_bytes(SITE_CONFIG)
    job.write(server / JOB_FILE)
    (server / job.spec_file).write_bytes(spec)
    for name, files in job.adapters.items():
        for number, file in enumerate(files):
            (server / file).write_bytes(adapters[name][number * _CHUNK_BYTES : (number + 1) * _CHUNK_BYTES])
    return folder


def chunk_file_names(prefix: str, data: Buffer) -> tuple[str, ...]:
    """Return the file names (`<prefix>-0`, `<prefix>-1`, ...) for `data` split into 8 MiB chunks."""
    return tuple(f"{prefix}-{number}" for number in range(math.ceil(len(data) / _CHUNK_BYTES)))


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
"""The only file that a job deploys to a site. Sites reject any other (`nvflare_patches.admin_commands`)."""
