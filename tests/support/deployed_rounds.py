"""Rounds in a running federation, for tests that interrupt them."""

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from nvflare.fuel.flare_api.api_spec import InternalError, JobNotRunning

from collegium.common.system.files import try_lock
from tests.support.federation import Federation
from tests.support.local_world import LocalWorld, run, start
from tests.support.workers import wait_until
from tier_local.common.report import ADAPTER_FILE, REPORT_FILE
from tier_local.site import idle
from tier_local.site.settings import SiteFile

TIMEOUT_S = 300.0


@dataclass(frozen=True)
class Round:
    """A node's training job, and its output folder."""

    process: subprocess.Popen[str]
    folder: Path

    def finish(self) -> dict[str, Any]:
        """Wait for the job to succeed without a warning, and return its report."""
        _, errors = self.process.communicate(timeout=TIMEOUT_S)
        assert (self.process.returncode, errors) == (0, "")
        report: dict[str, Any] = json.loads((self.folder / REPORT_FILE).read_bytes())
        return report

    def read_adapter(self) -> bytes:
        """Return the trained adapter of a finished job."""
        return (self.folder / ADAPTER_FILE).read_bytes()


def start_round(federation: Federation, out: Path, purpose: str, **settings: object) -> Round:
    """Start training in a federation. Jobs with the same `purpose` are the same request."""
    network = federation.network_file("deployed.json", **settings)
    arguments = federation.world.job("train", out, "--purpose", purpose, "--network", str(network))
    return Round(start(arguments), out)


def simulate_round(world: LocalWorld) -> bytes:
    """Return the adapter that the world's hospitals train without NVFlare."""
    done = run(*world.job("train", out := world.folder / "simulated"))
    assert (done.returncode, done.stderr) == (0, "")
    return (out / ADAPTER_FILE).read_bytes()


def list_active_jobs(session: Any) -> list[str]:
    """Return the ids of NVFlare's unfinished jobs."""
    return [job["job_id"] for job in session.list_jobs() if not job["status"].startswith("FINISHED")]


def end_standing_jobs(federation: Federation) -> None:
    """Abort all of NVFlare's jobs, so that the next round deploys a new one."""
    with federation.session() as session:
        for job_id in list_active_jobs(session):
            # The job may have ended since it was listed.
            with suppress(InternalError, JobNotRunning):
                session.abort_job(job_id)
        wait_until(lambda: not list_active_jobs(session))
    # A site that was frozen learns later that its job has ended, and reports progress until then.
    wait_until(lambda: not any(map(federation.list_job_processes, federation.sites)))


@contextmanager
def hold_site(site: SiteFile) -> Iterator[Callable[[], bool]]:
    """Keep a site in the middle of its next request during the block, for up to 30 s.

    This poses as another task's process that is slow to free its model.

    Yields:
        A function that returns whether the request has arrived.
    """
    site.progress_file.unlink(missing_ok=True)
    with idle.open_lock(site.state_folder / idle._IDLE_LOCK) as lock:
        wait_until(lambda: try_lock(lock, shared=True))
        yield site.progress_file.exists
