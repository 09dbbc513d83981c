"""What a site takes of a job that its server brings: a number, and the one configuration that it knows.

NVFlare unpacks a job before it looks at it, and into a folder that is named as the server likes. While the
job lies there, Python looks for modules in it. Its configuration may name files and addresses, which the site
then reads, and whose words its answer brings. So what comes is held against what this package writes
(``job_folder``) before NVFlare has it.
"""

import io
import uuid
import zipfile
from pathlib import PurePosixPath
from typing import Any

from nvflare.apis.job_def import JobMetaKey
from nvflare.lighter.tool_consts import NVFLARE_SIG_FILE, NVFLARE_SUBMITTER_CRT_FILE
from nvflare.private.defs import RequestHeader, TrainingTopic

from tier_local.job.job_folder import CONFIG_FOLDER, SITE_CONFIG, SITE_CONFIG_FILE
from tier_local.nvflare_patches.message_filter import MessageRefusedError

_CONFIG = PurePosixPath(CONFIG_FOLDER, SITE_CONFIG_FILE)
_FOLDERS = (PurePosixPath("."), _CONFIG.parent)
_SIGNATURES = {
    folder / name for folder in _FOLDERS for name in (NVFLARE_SIG_FILE, NVFLARE_SUBMITTER_CRT_FILE)
}
_MAX_SIGNATURE_BYTES = 64 << 10


def check_admin_command(command: Any) -> None:
    """Let an order to this site pass, an admin message of NVFlare's.

    Raises:
        Refused: it names a job as none is named here, or brings something else than a job of this package.
    """
    job = command.get_header(RequestHeader.JOB_ID)
    if job is not None and not _is_uuid(job):
        raise MessageRefusedError("a job has another name than a number of its own")
    if command.topic in (TrainingTopic.DEPLOY, TrainingTopic.START_JOB):
        job_meta = command.get_header(RequestHeader.JOB_META)
        # In the one folder NVFlare puts the job, in the other it has Python look for modules.
        if job is None or not isinstance(job_meta, dict) or job_meta.get(JobMetaKey.JOB_ID.value) != job:
            raise MessageRefusedError("a job goes by two names")
    if command.topic == TrainingTopic.DEPLOY and not _is_expected_job(command.body):
        raise MessageRefusedError("a job brings something else than this version's configuration")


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
    # As NVFlare packs it; what is packed tighter could become as large as a disk.
    if entry.compress_type != zipfile.ZIP_STORED:
        return False
    if path in _SIGNATURES:
        return entry.file_size <= _MAX_SIGNATURE_BYTES
    return path == _CONFIG and entry.file_size == len(SITE_CONFIG) and job.read(entry) == SITE_CONFIG
