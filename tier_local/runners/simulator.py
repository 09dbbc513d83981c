"""Running an inner job in NVFlare's simulator, with the server and all sites on this machine.

The simulator starts processes in separate sessions and waits without a timeout. It therefore runs in a
supervised process tree, which this module stops as soon as the outcome is written, the deadline passes or the
simulator exits. The simulator's own shutdown sleeps for seconds and produces nothing that is needed.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Literal

from collegium.system.processes import ProcessTree, is_alive
from collegium.system.retry import build_retrying
from tier_local.errors import PROCESS_KILLED_MESSAGE, InvalidInputError, JobFailedError
from tier_local.files import mmap_copy
from tier_local.job.exchange import OUTCOME_FILE, RESULT_FILE, Outcome, SiteFile
from tier_local.job.job_folder import CONTROLLER_CLASS, EXECUTOR_CLASS
from tier_local.job.request import LOG_FILE, JobRequest
from tier_local.report import PROGRESS_FILE, Progress, Stage
from tier_local.runners.environment import SITE_ENVIRONMENT, build_federation_environment

_POLL_SECONDS = 0.2
_MAX_ATTEMPTS = 3
_SITE_START_TIMEOUT_S = 60.0
"""All sites start within a second, so one that is this much later than the first has failed."""
_SERVER_RUN_FOLDER = Path("server", "simulate_job")


def run_simulated(request: JobRequest) -> tuple[Outcome, memoryview | None]:
    """Run a job in NVFlare's simulator, with the server and all sites on this machine.

    Makes up to three attempts if a site's process does not start. All processes have exited when this returns
    or raises. The log and progress go to `request.out_folder`.

    Returns:
        The job's outcome, which may report a failure, and the averaged adapter's file if there is one.

    Raises:
        InvalidInputError: The network lacks `model_cache` or a site's `data_folder`, or the temporary
            folder's path contains whitespace.
        DeadlineExceededError: The deadline passed.
        JobFailedError: The simulator ended without an outcome.
    """
    retrying = build_retrying(
        lambda error: isinstance(error, SiteNotStartedError), max_attempts=_MAX_ATTEMPTS, initial_s=0
    )
    return retrying(_attempt, request)


class SiteNotStartedError(JobFailedError):
    """A site's process did not start.

    The simulator picks free ports and binds them only a second later, when another job may have taken one. A
    retry gets different ports.
    """


def _attempt(request: JobRequest) -> tuple[Outcome, memoryview | None]:
    request.check_deadline()
    with tempfile.TemporaryDirectory(prefix="collegium-inner-") as folder:
        scratch = Path(folder)
        if any(character.isspace() for character in folder):
            raise InvalidInputError(
                f"NVFlare's simulator needs a temporary folder without spaces, not {folder}"
            )
        with ProcessTree.create(exit_with_parent=request.exit_with_parent, scratch_folder=scratch) as tree:
            simulator = _start(request, scratch, tree)
            try:
                outcome = _wait(request, scratch, simulator, tree)
            except JobFailedError as failure:
                raise type(failure)(f"{failure}; the log is {request.out_folder / LOG_FILE}") from failure
        # The processes are stopped now. The result is complete, because the outcome is written last.
        result = scratch / "nvflare" / _SERVER_RUN_FOLDER / RESULT_FILE
        return outcome, mmap_copy(result) if result.exists() else None


def _start(request: JobRequest, scratch: Path, tree: ProcessTree) -> subprocess.Popen[bytes]:
    workspace = scratch / "nvflare"
    (workspace / "local").mkdir(parents=True)
    allowed = {"class_allow_list": [CONTROLLER_CLASS, EXECUTOR_CLASS]}
    (workspace / "local" / "resources.json").write_text(json.dumps(allowed))
    (scratch / "tmp").mkdir()
    _write_site_files(request, scratch)
    sites = sorted(site.name for site in request.network.sites)
    command = [
        *(sys.executable, "-P", "-m", "tier_local.nvflare_patches.simulator_process"),
        str(request.write_folder(scratch)),
        *("-w", str(workspace), "-c", ",".join(sites)),
        # One thread per site: with fewer, NVFlare restarts each site's process for every task.
        *("-t", str(len(sites))),
    ]
    log = os.open(request.out_folder / LOG_FILE, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    try:
        return tree.start(
            command,
            # Temporary files of killed processes are removed with the scratch folder.
            env=build_federation_environment(request.network.threads_per_site, scratch)
            | SITE_ENVIRONMENT
            | {"TMPDIR": str(scratch / "tmp")},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
    finally:
        os.close(log)


def _write_site_files(request: JobRequest, scratch: Path) -> None:
    network = request.network
    for site in network.sites:
        if site.data_folder is None or network.model_cache is None:
            raise InvalidInputError("the network file must set model_cache and each site's data_folder")
        SiteFile(
            site=site.name,
            data_folder=site.data_folder,
            model_cache=network.model_cache,
            threads=network.threads_per_site,
            device=network.device,
            attn_implementation=network.attn_implementation,
            progress_file=_site_progress_file(scratch, site.name),
            process_file=_site_process_file(scratch, site.name),
            recipient=f"the server of {network.name}",
            is_simulated=True,
            policy_file=site.policy_file,
            state_folder=site.state_folder,
        ).write(scratch / f"{site.name}.json")


def _wait(
    request: JobRequest, scratch: Path, simulator: subprocess.Popen[bytes], tree: ProcessTree
) -> Outcome:
    outcome_file = scratch / "nvflare" / _SERVER_RUN_FOLDER / OUTCOME_FILE
    progress = _ProgressAggregator(request, scratch)
    watch = ProcessMonitor(request.network.required_sites, _process_files(request, scratch), simulator, tree)
    while not outcome_file.exists():
        request.check_deadline()
        failure = watch.failure()
        # Check again: an outcome that was written just before the failure still counts.
        if failure is not None and not outcome_file.exists():
            raise failure
        progress.update()
        try:
            simulator.wait(_POLL_SECONDS)
        except subprocess.TimeoutExpired:
            continue
    progress.finish()
    return Outcome.read(outcome_file)


class ProcessMonitor:
    """Detects dead processes that the job needs; NVFlare itself waits for a dead site forever.

    Args:
        min_sites: Number of sites that must reply.
        process_files: For each site, the file to which it writes its process id.
        simulator: The simulator's process.
        tree: The job's process tree.
    """

    def __init__(
        self,
        min_sites: int,
        process_files: Mapping[str, Path],
        simulator: subprocess.Popen[bytes],
        tree: ProcessTree,
    ) -> None:
        self._min_sites, self._process_files = min_sites, process_files
        self._simulator, self._tree = simulator, tree
        self._all_started_by = float("inf")

    def failure(self) -> JobFailedError | None:
        """Poll the job's processes, and return (not raise) an error if it can no longer finish, else None.

        That is so if the simulator or its watchdog has exited, or if too few sites remain because others died
        or did not start within a minute of the first.
        """
        if not self._tree.has_watchdog:
            return JobFailedError("the watchdog of the job's processes was killed")
        started = {site: file.read_text() for site, file in self._process_files.items() if file.exists()}
        late = sorted(self._process_files.keys() - started.keys())
        if (exit_code := self._simulator.poll()) is not None:
            reason = f"NVFlare ended without an outcome, with exit code {exit_code}"
            return SiteNotStartedError(reason) if late else JobFailedError(reason)
        # A file that is just being written is empty.
        dead = [site for site, process in started.items() if process and not is_alive(int(process))]
        if len(self._process_files) - len(dead) < self._min_sites:
            return JobFailedError(f"no reply from {dead[0]}: {PROCESS_KILLED_MESSAGE}")
        remaining_sites = len(self._process_files) - len(dead) - len(late)
        return self._too_late(late) if started and remaining_sites < self._min_sites else None

    def _too_late(self, sites: Sequence[str]) -> JobFailedError | None:
        now = time.monotonic()
        self._all_started_by = min(self._all_started_by, now + _SITE_START_TIMEOUT_S)
        if now < self._all_started_by:
            return None
        return SiteNotStartedError(f"the process of site {sites[0]} did not start")


class _ProgressAggregator:
    """Sums the sites' progress into the job's progress file."""

    def __init__(self, request: JobRequest, scratch: Path) -> None:
        self._file = request.out_folder / PROGRESS_FILE
        self._site_files = [_site_progress_file(scratch, site.name) for site in request.network.sites]
        self._unit: Literal["steps", "records"] = "steps" if request.kind == "train" else "records"
        self._last = Progress(stage=Stage.STARTING, done=0, total=1, unit=self._unit)
        self._last.write(self._file)

    def update(self) -> None:
        """Write the total progress if it has changed."""
        sites = [Progress.model_validate_json(f.read_bytes()) for f in self._site_files if f.exists()]
        if not sites:
            return
        # The job's stage is that of the slowest site.
        stage = min((site.stage for site in sites), key=list(Stage).index)
        done, total = sum(site.done for site in sites), sum(site.total for site in sites)
        now = Progress(stage=stage, done=done, total=total, unit=self._unit)
        if now != self._last:
            self._last = now
            now.write(self._file)

    def finish(self) -> None:
        """Mark the job as done."""
        self.update()
        self._last.model_copy(update={"stage": Stage.DONE, "done": self._last.total}).write(self._file)


def _process_files(request: JobRequest, scratch: Path) -> dict[str, Path]:
    return {site.name: _site_process_file(scratch, site.name) for site in request.network.sites}


def _site_process_file(scratch: Path, site: str) -> Path:
    return scratch / f"process-{site}"


def _site_progress_file(scratch: Path, site: str) -> Path:
    return scratch / f"progress-{site}.json"
