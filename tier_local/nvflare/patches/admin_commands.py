"""Validation of the admin commands with which a server deploys and starts jobs at a site.

Wraps: the site's callback for NVFlare's admin channel (installed by `filtered_cell`).

Why: NVFlare unpacks a job before validating it, into a folder whose name the server chooses, and adds that
folder to Python's import path. A job's configuration can also name files and URLs, which the site would read
and could leak in its reply. So the job id must be a UUID, and the archive may hold only the configuration
that `tier_local.nvflare.provisioning.job_folder` writes.

Tests: `tests/unit/tier_local/nvflare/patches/test_admin_commands.py`.
"""

import io
import uuid
import zipfile
from pathlib import PurePosixPath
from typing import Any

from nvflare.apis.job_def import JobMetaKey
from nvflare.lighter.tool_consts import NVFLARE_SIG_FILE, NVFLARE_SUBMITTER_CRT_FILE
from nvflare.private.defs import RequestHeader, TrainingTopic

from tier_local.nvflare.patches.message_filter import MessageRefusedError
from tier_local.nvflare.provisioning.job_folder import CONFIG_FOLDER, SITE_CONFIG, SITE_CONFIG_FILE

_CONFIG = PurePosixPath(CONFIG_FOLDER, SITE_CONFIG_FILE)
_FOLDERS = (PurePosixPath("."), _CONFIG.parent)
_SIGNATURES = {
    folder / name for folder in _FOLDERS for name in (NVFLARE_SIG_FILE, NVFLARE_SUBMITTER_CRT_FILE)
}
_MAX_SIGNATURE_BYTES = 64 << 10


def check_admin_command(command: Any) -> None:
    """Reject a command from the server that could make this site run foreign code or read other files.

    NVFlare uses the job id as a folder name, so it must be a UUID. A deployed job's archive may contain only
    Collegium's fixed site configuration and NVFlare's signature files.

    Raises:
        MessageRefusedError: The job id is not a UUID or is inconsistent, or the job has unexpected files.
    """
    job = command.get_header(RequestHeader.JOB_ID)
    if job is not None and not _is_uuid(job):
        raise MessageRefusedError("the job id is not a UUID")
    if command.topic in (TrainingTopic.DEPLOY, TrainingTopic.START_JOB):
        job_meta = command.get_header(RequestHeader.JOB_META)
        # NVFlare unpacks under one of these ids and imports modules from the other.
        if job is None or not isinstance(job_meta, dict) or job_meta.get(JobMetaKey.JOB_ID.value) != job:
            raise MessageRefusedError("the job id in the header differs from the one in the job's metadata")
    if command.topic == TrainingTopic.DEPLOY and not _is_expected_job(command.body):
        raise MessageRefusedError("the job contains something other than this version's site configuration")


def _is_uuid(job: object) -> bool:
    try:
        return isinstance(job, str) and str(uuid.UUID(job)) == job
    except ValueError:
        return False


def _is_expected_job(data: bytes) -> bool:
    try:
        with zipfile.ZipFile(io.BytesIO(data)) as job:
            return all(_is_expected_entry(job, entry) for entry in job.infolist())
    except (zipfile.BadZipFile, EOFError, RuntimeError, TypeError, ValueError):
        return False


def _is_expected_entry(job: zipfile.ZipFile, entry: zipfile.ZipInfo) -> bool:
    path = PurePosixPath(entry.filename)
    if entry.is_dir():
        return path in _FOLDERS
    # NVFlare does not compress jobs, so a compressed entry could only be a zip bomb.
    if entry.compress_type != zipfile.ZIP_STORED:
        return False
    if path in _SIGNATURES:
        return entry.file_size <= _MAX_SIGNATURE_BYTES
    return path == _CONFIG and entry.file_size == len(SITE_CONFIG) and job.read(entry) == SITE_CONFIG
