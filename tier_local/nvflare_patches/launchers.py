"""How a server and a site start the processes of a job: as NVFlare does, but by ``job_process``.

Named in the holder's own kit (``kit``), not in a job.
"""

import shlex
import sys
from collections.abc import Callable
from typing import Any

from nvflare.apis.fl_constant import FLContextKey
from nvflare.apis.fl_context import FLContext
from nvflare.apis.job_launcher_spec import JobHandleSpec, JobProcessArgs
from nvflare.app_common.job_launcher.client_process_launcher import ClientProcessJobLauncher
from nvflare.app_common.job_launcher.server_process_launcher import ServerProcessJobLauncher

MAX_JOBS = 8
"""Of a site at a time; an honest server schedules four, and one that has ended takes a moment."""

_MODULE = "tier_local.nvflare_patches.job_process"
_PATHS = (JobProcessArgs.WORKSPACE, JobProcessArgs.STARTUP_DIR, JobProcessArgs.APP_ROOT)


class ServerJobLauncher(ServerProcessJobLauncher):  # type: ignore[misc] # NVFlare ships no types
    """Starts the server's process of a job."""

    def get_command(self, job_meta: dict[str, Any], fl_ctx: FLContext) -> str:
        """The command line."""
        return _build_command(super().get_command, job_meta, fl_ctx, "server")


class SiteJobLauncher(ClientProcessJobLauncher):  # type: ignore[misc] # NVFlare ships no types
    """Starts a site's process of a job."""

    def launch_job(self, job_meta: dict[str, Any], fl_ctx: FLContext) -> JobHandleSpec:
        """Start it.

        Raises:
            RuntimeError: so many run already; the hospital's policy bounds the memory of each.
        """
        # This one is among them.
        if len(fl_ctx.get_engine().get_all_job_ids()) > MAX_JOBS:
            raise RuntimeError(f"{MAX_JOBS} jobs run here already")
        return super().launch_job(job_meta, fl_ctx)

    def get_command(self, job_meta: dict[str, Any], fl_ctx: FLContext) -> str:
        """The command line."""
        return _build_command(super().get_command, job_meta, fl_ctx, "site")


def _build_command(
    get_command: Callable[..., str], job_meta: dict[str, Any], fl_ctx: FLContext, role: str
) -> str:
    """NVFlare's own command, with another module in it. It is split as a shell would, so paths are quoted."""
    arguments = fl_ctx.get_prop(FLContextKey.JOB_PROCESS_ARGS)
    arguments[JobProcessArgs.EXE_MODULE] = ("-m", f"{_MODULE} {role}")
    for name in arguments.keys() & _PATHS:
        option, path = arguments[name]
        arguments[name] = (option, shlex.quote(path))
    return shlex.quote(sys.executable) + get_command(job_meta, fl_ctx).removeprefix(sys.executable)
