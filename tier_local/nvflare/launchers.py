"""Job launchers that start job processes through `job_process`.

Replaces: `ServerProcessJobLauncher` and `ClientProcessJobLauncher`. The kit names these subclasses; a job
cannot.

Why: NVFlare's launchers would start unpatched processes, do not quote paths, and let a server start any
number of jobs at a site.

Tests: `tests/unit/tier_local/nvflare/test_launchers.py`.
"""

import shlex
import sys
from collections.abc import Callable
from typing import Any

from nvflare.apis.fl_constant import FLContextKey
from nvflare.apis.fl_context import FLContext
from nvflare.apis.job_launcher_spec import JobHandleSpec, JobProcessArgs
from nvflare.app_common.job_launcher import process_launcher
from nvflare.app_common.job_launcher.client_process_launcher import ClientProcessJobLauncher
from nvflare.app_common.job_launcher.server_process_launcher import ServerProcessJobLauncher
from nvflare.utils.process_utils import ProcessAdapter

from collegium.common.system.forking import popen
from collegium.common.system.patching import patch

MAX_JOBS = 8
"""Concurrent jobs per site. An honest server schedules four, and finished ones linger briefly."""

_MODULE = "tier_local.nvflare.job_process"
_PATHS = (JobProcessArgs.WORKSPACE, JobProcessArgs.STARTUP_DIR, JobProcessArgs.APP_ROOT)


class ServerJobLauncher(ServerProcessJobLauncher):  # type: ignore[misc] # NVFlare ships no types
    """Launcher of a job's process on the server."""

    def get_command(self, job_meta: dict[str, Any], fl_ctx: FLContext) -> str:
        """Return the command line that starts a job's server process with Collegium's NVFlare patches."""
        return _build_command(super().get_command, job_meta, fl_ctx)


class SiteJobLauncher(ClientProcessJobLauncher):  # type: ignore[misc] # NVFlare ships no types
    """Launcher of a job's process at a site."""

    def launch_job(self, job_meta: dict[str, Any], fl_ctx: FLContext) -> JobHandleSpec:
        """Start the process for an NVFlare job at this site, unless too many are running.

        Raises:
            RuntimeError: `MAX_JOBS` are already running. The policy limits memory per job, so their number
                must be limited too.
        """
        # The list already includes this job.
        if len(fl_ctx.get_engine().get_all_job_ids()) > MAX_JOBS:
            raise RuntimeError(f"{MAX_JOBS} jobs are already running at this site")
        return super().launch_job(job_meta, fl_ctx)

    def get_command(self, job_meta: dict[str, Any], fl_ctx: FLContext) -> str:
        """Return the command line that starts a job's site process with Collegium's NVFlare patches."""
        return _build_command(super().get_command, job_meta, fl_ctx)


def launch_jobs_as_forks() -> None:
    """Make NVFlare start its job processes through this process's fork server, if it has one."""
    patch(process_launcher, "spawn_process", "b7e3f4fd58b7").replace(
        lambda command, environment: ProcessAdapter(popen(command, env=environment, start_new_session=True))
    )


def _build_command(get_command: Callable[..., str], job_meta: dict[str, Any], fl_ctx: FLContext) -> str:
    """Return NVFlare's command with our module, and with paths quoted for shell-style splitting."""
    arguments = fl_ctx.get_prop(FLContextKey.JOB_PROCESS_ARGS)
    arguments[JobProcessArgs.EXE_MODULE] = ("-m", _MODULE)
    for name in arguments.keys() & _PATHS:
        option, path = arguments[name]
        arguments[name] = (option, shlex.quote(path))
    return shlex.quote(sys.executable) + get_command(job_meta, fl_ctx).removeprefix(sys.executable)
