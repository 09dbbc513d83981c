"""Running an inner job on a network's deployed NVFlare server, in the standing job of its task.

The server knows a job by a key that is derived from its purpose and inputs. A repeated request, for example
after a crash, resumes the existing job, whether running or finished. If that job failed, each request makes
one new attempt, because a hospital may allow today what it refused yesterday.
"""

import contextlib
import json
import tempfile
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from collegium.common.system.retry import call_with_retry
from contracts.adapter.manifest import Buffer
from contracts.buffers import split_buffer
from contracts.digests import sha256_digest
from contracts.job import CANCEL_FILE, Job
from tier_local.common.errors import (
    DeadlineExceededError,
    InvalidInputError,
    JobFailedError,
    ServerUnavailableError,
    check_deadline,
)
from tier_local.common.files import mmap_chunks
from tier_local.common.network import Network, Roster
from tier_local.common.report import PROGRESS_FILE, JobStage, Progress
from tier_local.nvflare.admin_session import CONNECT_SECONDS, admin_session
from tier_local.nvflare.provisioning.job_folder import write_job_folder
from tier_local.nvflare.provisioning.kit import Kit
from tier_local.nvflare.provisioning.offer_channel import query_connected, query_decisions
from tier_local.server.dispatcher import CHUNK_BYTES, LONG_POLL_S, Dispatcher, JobStatus
from tier_local.server.outcome import Outcome

_SUBMITTED, _FINISHED_PREFIX = "SUBMITTED", "FINISHED"
_FINAL_JOBS = ("validate", "deliver")
_RECONNECT_S = 30.0
"""Time for the hospitals to reconnect, as after a restart of the server."""
_KEEPALIVE_S = 300.0
"""NVFlare ends an admin session after 30 minutes without a command. Calls to the dispatcher do not count."""


def run_deployed(
    network: Network,
    job: Job,
    inputs: Mapping[str, Buffer],
    out: Path,
    login: "PersistentSession | None" = None,
) -> tuple[Outcome, memoryview | None]:
    """Run a job on the network's deployed NVFlare server, and wait for it to finish.

    A request with the same `purpose` and inputs resumes the existing job, which continues if this process is
    killed. An unreachable server is retried until the deadline. Without `login`, the job logs in and out.

    Returns:
        The job's outcome, which may report a failure, and the averaged adapter's file if there is one.

    Raises:
        InvalidInputError: The network has no `admin_kit`.
        DeadlineExceededError: The deadline passed, or `CANCEL_FILE` appeared in `out`; the job is aborted.
        JobFailedError: The server is unreachable, rejects the job, or cannot start it.
    """
    idle_timeout_s = network.standing_job_timeout_seconds
    # Not from the hospitals that are ready now, because a restarted node must find the job that it submitted.
    key = _derive_key(job, network.build_roster(job.deadline_unix_s))

    def run() -> tuple[Outcome, memoryview | None]:
        _check_cancelled(out)
        with (login.connect if login else connect)(network, job.deadline_unix_s) as (session, dispatcher):
            roster = _select_sites(network, job).build_roster(job.deadline_unix_s)
            if job.kind in _FINAL_JOBS and _must_submit(dispatcher.wait(key, None, 0)):
                # The node tries again later. Waiting longer would keep a job slot from its other tasks.
                call_with_retry(lambda: _require_connected(network, roster), JobFailedError, _RECONNECT_S)
            return _RemoteJob(job, roster, inputs, out, idle_timeout_s, key, session, dispatcher).run()

    return call_with_retry(run, ServerUnavailableError, job.deadline_unix_s - time.time())


def _check_cancelled(out: Path) -> None:
    if (out / CANCEL_FILE).exists():
        raise DeadlineExceededError("the round's phase has ended without this job")


def _must_submit(status: JobStatus) -> bool:
    is_active = status.state in ("starting", "running")
    return not is_active and (status.outcome is None or status.outcome.failure is not None)


def _require_connected(network: Network, roster: Roster) -> None:
    assert network.admin_kit is not None
    absent = set(roster.sites) - query_connected(Kit.load(network.admin_kit))
    if len(roster.sites) - len(absent) < roster.min_sites:
        raise JobFailedError(f"too few hospitals are connected; absent: {', '.join(sorted(absent))}")


def _select_sites(network: Network, job: Job) -> Network:
    """Leave out the hospitals that are not ready for a task, so that they start no process."""
    if job.is_dry_run:
        return network
    assert network.admin_kit is not None
    decisions = query_decisions(Kit.load(network.admin_kit), job.spec.digest)
    if job.kind in _FINAL_JOBS:
        # A hospital may join only for these.
        return network.select_sites([name for name, each in decisions.items() if each == "refused"])
    unready = [name for name, each in decisions.items() if each != "ready"]
    min_sites = 1 if job.kind == "statistics" else job.spec.training.count_required_sites(len(network.sites))
    return network.select_sites(unready, min_sites)


@contextlib.contextmanager
def connect(network: Network, deadline_unix_s: float) -> Iterator[tuple[Any, Dispatcher]]:
    """Log in to the network's server, and yield NVFlare's admin session and a proxy for the dispatcher.

    Raises:
        InvalidInputError: The network has no `admin_kit`.
        JobFailedError: The server is unreachable or rejects the login. Calls in the block raise this too.
    """
    # Imported late, because NVFlare takes a second to import and reporting invalid input does not need it.
    from tier_local.nvflare.dispatcher_rpc import connect_dispatcher
    from tier_local.nvflare.patches.stream_overhead import reduce_stream_overhead

    if network.admin_kit is None:
        raise InvalidInputError("the network file must set admin_kit")
    reduce_stream_overhead()
    timeout_s = max(1.0, min(CONNECT_SECONDS, deadline_unix_s - time.time()))
    with admin_session(Kit.load(network.admin_kit), timeout_s) as session:
        yield session, connect_dispatcher(session.api.cell)


class PersistentSession:
    """One network's admin session, kept from job to job, because logging in and out takes a second.

    NVFlare's threads stay too, so the process must end by a signal or with `os._exit`.
    """

    def __init__(self) -> None:
        self._kept: tuple[contextlib.ExitStack, Any, Dispatcher] | None = None

    @contextlib.contextmanager
    def connect(self, network: Network, deadline_unix_s: float) -> Iterator[tuple[Any, Dispatcher]]:
        """Like `connect`, but log in only if the last session has ended, and log out only after an error."""
        if self._kept is not None:
            # The session may have expired, or the server restarted.
            with contextlib.suppress(JobFailedError), self._use(network, deadline_unix_s) as (session, _):
                session.list_jobs(limit=1)
        with self._use(network, deadline_unix_s) as connection:
            yield connection

    @contextlib.contextmanager
    def _use(self, network: Network, deadline_unix_s: float) -> Iterator[tuple[Any, Dispatcher]]:
        if self._kept is None:
            logout = contextlib.ExitStack()
            self._kept = logout, *logout.enter_context(connect(network, deadline_unix_s))
        # Forget the session during the block, so that an error logs out. Keep it again on success.
        (logout, session, dispatcher), self._kept = self._kept, None
        with logout:
            yield session, dispatcher
            self._kept = logout.pop_all(), session, dispatcher


def _derive_key(job: Job, roster: Roster) -> str:
    content = [
        job.model_dump(mode="json", exclude={"deadline_unix_s"}),
        roster.model_dump(mode="json", exclude={"reply_deadline_unix_s"}),
    ]
    return sha256_digest(json.dumps(content, sort_keys=True).encode()).removeprefix("0x")


@dataclass(frozen=True)
class _RemoteJob:
    job: Job
    roster: Roster
    inputs: Mapping[str, Buffer]
    out: Path
    idle_timeout_s: float
    key: str
    session: Any
    dispatcher: Dispatcher

    def run(self) -> tuple[Outcome, memoryview | None]:
        status = self._wait(self.dispatcher.wait(self.key, None, 0))
        if _must_submit(status):
            status = self._wait(self._submit())
        if status.outcome is None:
            raise ServerUnavailableError("the federation's server restarted and lost the job")
        if not status.result_bytes:
            return status.outcome, None
        offsets = range(0, status.result_bytes, CHUNK_BYTES)
        chunks = (self.dispatcher.download(self.key, offset) for offset in offsets)
        return status.outcome, mmap_chunks(chunks, self.out)

    def _submit(self) -> JobStatus:
        for digest, data in self.inputs.items():
            for index, chunk in enumerate(split_buffer(data, CHUNK_BYTES)):
                check_deadline(self.job.deadline_unix_s)
                self.dispatcher.upload(self.key, digest, index * CHUNK_BYTES, bytes(chunk))
        status = self.dispatcher.submit(self.key, self.job, self.roster, self.idle_timeout_s)
        for name in status.superseded:
            self._abort_standing_job(name)
        return status

    def _wait(self, status: JobStatus) -> JobStatus:
        """Follow a job while it is starting or running. Aborts it if it is late or cannot start."""
        keepalive_due_s = time.monotonic() + _KEEPALIVE_S
        while status.state in ("starting", "running"):
            self._write_progress(status)
            try:
                check_deadline(self.job.deadline_unix_s)
                _check_cancelled(self.out)
                if status.state == "starting":
                    self._start_standing_job(status.standing_job)
            except (DeadlineExceededError, JobFailedError):
                self.dispatcher.cancel(self.key)
                self._abort_standing_job(status.standing_job)
                raise
            if time.monotonic() >= keepalive_due_s:
                self._find_standing_job(status.standing_job)
                keepalive_due_s = time.monotonic() + _KEEPALIVE_S
            status = self.dispatcher.wait(self.key, status, self._compute_timeout_s())
        return status

    def _compute_timeout_s(self) -> float:
        now_unix_s, until_unix_s = time.time(), self.job.deadline_unix_s
        if self.roster.reply_deadline_unix_s > now_unix_s:
            until_unix_s = min(until_unix_s, self.roster.reply_deadline_unix_s)
        return max(0.0, min(LONG_POLL_S, until_unix_s - now_unix_s))

    def _start_standing_job(self, name: str) -> None:
        """Submit a standing job to NVFlare, unless that was done. Raises if it cannot start in time."""
        roster = self.roster
        if (found := self._find_standing_job(name)) is None:
            with tempfile.TemporaryDirectory(prefix="collegium-inner-") as scratch:
                folder = write_job_folder(Path(scratch), name, roster.sites, roster.min_sites)
                self.session.submit_job(str(folder), submit_token=name)
        elif found["status"].startswith(_FINISHED_PREFIX):
            raise JobFailedError(f"NVFlare's server ended the job: {found['status']}; see the server's log")
        elif found["status"] == _SUBMITTED and time.time() >= roster.reply_deadline_unix_s:
            raise JobFailedError(f"fewer than {roster.min_sites} sites are connected")

    def _find_standing_job(self, name: str) -> dict[str, str] | None:
        from nvflare.fuel.flare_api.api_spec import JobNotFound

        with contextlib.suppress(JobNotFound):
            return next(iter(self.session.list_jobs(submit_token=name)), None)
        return None

    def _abort_standing_job(self, name: str) -> None:
        from nvflare.fuel.flare_api.api_spec import InternalError, JobNotRunning

        if (found := self._find_standing_job(name)) is not None:
            # Cancelling ends a running standing job. NVFlare reports an internal error if that happens first.
            with contextlib.suppress(JobNotRunning, InternalError):
                self.session.abort_job(found["job_id"])

    def _write_progress(self, status: JobStatus) -> None:
        at_work = JobStage.TRAINING if self.job.kind == "train" else JobStage.EVALUATING
        stage = JobStage.STARTING if status.state == "starting" else at_work
        progress = Progress(stage=stage, done=status.done, total=status.total, unit="replies")
        progress.write(self.out / PROGRESS_FILE)
