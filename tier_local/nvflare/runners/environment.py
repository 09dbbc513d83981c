"""Environment variables for NVFlare's server and site processes."""

import os
from pathlib import Path

import tier_local
from collegium.common.http.ca_bundle import CA_VARIABLE
from collegium.common.system.environment import inherit_environment
from tier_local.site.settings import SITE_FILES_VARIABLE
from tier_local.transfers import CHUNK_BYTES

_COMMON_ENVIRONMENT = {
    # Never contact the Hugging Face Hub, and use no threads beyond the site's limit.
    "HF_HUB_OFFLINE": "1",
    "TOKENIZERS_PARALLELISM": "false",
    "PYTHONUNBUFFERED": "1",
    # Like `python -P`, inherited by NVFlare's subprocesses: no imports from the current folder.
    "PYTHONSAFEPATH": "1",
    # After a job, the server would wait 900 s for each site's exit status. Only the replies matter, and they
    # have already arrived.
    "NVFLARE_CLIENT_OUTCOME_WAIT_TIMEOUT": "0",
    # A site that reports its job process as dead will not reply; NVFlare would wait for a minute.
    "NVFLARE_DEAD_CLIENT_GRACE_PERIOD": "3",
    "NVFLARE_DEAD_CLIENT_CHECK_LEAD_TIME": "3",
    # NVFlare allocates a buffer of this size (default 1 MiB) for every message, however small, and a server
    # retains about a hundred of them. This just fits a file's chunk, because each frame costs a millisecond.
    "NVFLARE_STREAMING_CHUNK_SIZE": str(CHUNK_BYTES + (4 << 10)),
}
SERVER_ENVIRONMENT = {
    # The server passes adapter chunks between many threads. By default glibc keeps an arena per thread and
    # retains freed memory; these settings return it to the system at once.
    "MALLOC_ARENA_MAX": "1",
    "MALLOC_MMAP_THRESHOLD_": str(128 << 10),
    "MALLOC_TRIM_THRESHOLD_": str(128 << 10),
}
"""glibc malloc settings (mallopt(3)) for a server's processes. Other C libraries ignore them."""
SITE_ENVIRONMENT = {
    # Each step frees and reallocates all its tensors, and the page faults cost a tenth of the step. Keep
    # freed memory instead, in one arena with huge pages.
    "GLIBC_TUNABLES": "glibc.malloc.arena_max=1:glibc.malloc.hugetlb=1"
    f":glibc.malloc.mmap_threshold={32 << 20}:glibc.malloc.trim_threshold={256 << 20}",
}
"""glibc malloc settings for training processes ("Memory Allocation Tunables" in the glibc manual)."""

_INHERITED = ("PYTHON*", CA_VARIABLE)


def build_federation_environment(threads: int, site_files: Path) -> dict[str, str]:
    """Return the inherited variables, and the settings that all NVFlare processes need.

    Args:
        threads: Value for `OMP_NUM_THREADS`.
        site_files: The folder with the sites' configuration files.
    """
    environment = inherit_environment(*_INHERITED)
    own_packages = str(Path(tier_local.__file__).parent.parent)
    return environment | {
        **_COMMON_ENVIRONMENT,
        "PYTHONPATH": os.pathsep.join(filter(None, [own_packages, environment.get("PYTHONPATH", "")])),
        "OMP_NUM_THREADS": str(threads),
        SITE_FILES_VARIABLE: str(site_files),
    }
