"""Lets a job start without a site that has just disconnected.

Replaces: `ServerEngine.validate_targets` and `job_runner.check_client_replies`, in the server's main process.

Why: NVFlare would abort the job for all sites.

Tests: `tests/unit/tier_local/nvflare/test_scheduler.py`.
"""

from nvflare.private.fed.server import job_runner
from nvflare.private.fed.server.server_engine import ServerEngine

from collegium.common.system.patching import patch


def tolerate_missing_sites() -> None:
    """Patch NVFlare in this process to start a job with the sites that are there."""
    find = ServerEngine.validate_targets
    patch(ServerEngine, "validate_targets", "4008bad85f7e").replace(
        lambda engine, sites: (find(engine, sites)[0], [])
    )
    # The original requires a reply from every site. Silent sites are dropped later, and the job fails by
    # itself if too few remain.
    patch(job_runner, "check_client_replies", "0acf51629c0c").replace(lambda **_asked: [])
