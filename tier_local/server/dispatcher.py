"""Dispatcher of a network's training and evaluation jobs to standing NVFlare jobs.

Starting an NVFlare job starts a process on the server and at every site, which then imports torch and loads
the model. A *standing job* pays for that once: it stays up and runs a task's jobs one after the other.

The dispatcher lives in the server's main process. The node calls `upload`, `submit`, `wait`, `download` and
`cancel`; a standing job calls `next_job`, `report_progress` and `finish`. Every call may be repeated. Files
stay on disk, and successful results survive a restart. This module does not import NVFlare;
`tier_local.nvflare.dispatcher_rpc` carries the calls.
"""

import os
import secrets
import shutil
import threading
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, StringConstraints, ValidationError

from collegium.common.system.files import atomic_write
from contracts.api.status import SiteHeartbeat
from contracts.job import Job
from tier_local.common.errors import JobFailedError
from tier_local.common.files import list_newest_first
from tier_local.common.network import Roster
from tier_local.server.offer_board import OfferBoard
from tier_local.server.outcome import RESULT_FILE, Outcome

MAX_STANDING_JOBS = 4
"""Number of NVFlare jobs that a server runs at once. An idle one ends when another needs its place."""
MAX_STORED_JOBS = 8
"""Number of ended jobs whose results are kept for a node that crashed before it downloaded them."""
CHUNK_BYTES = 1 << 20
LONG_POLL_S = 10.0
INPUTS_FOLDER = "inputs"
_STATUS_FILE = "status.json"
_MIN_IDLE_S = 30.0
"""Long enough for the delivery and validation of a finished task to find its model still loaded."""

FileName = Annotated[str, StringConstraints(pattern=r"^[a-z0-9][a-z0-9.-]{0,99}$")]
"""A name that cannot lead out of its folder."""


class JobStatus(BaseModel):
    """The state of a job on the server.

    Attributes:
        state: `starting` means that its standing job does not run yet; the node must submit that to NVFlare.
        standing_job: The name of its standing job, while it is starting or running.
        done: Number of replies that the sites have sent.
        total: Number of replies that the whole job needs.
        outcome: Its metrics or the reason for its failure, once it has finished.
        result_bytes: Size of the trained adapter's file, or 0 if there is none.
        superseded: Only from `submit`: the standing jobs that it has cancelled, which the node must abort.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    state: Literal["unknown", "starting", "running", "finished"]
    standing_job: str = ""
    done: int = 0
    total: int = 1
    outcome: Outcome | None = None
    result_bytes: int = 0
    superseded: tuple[str, ...] = ()


@dataclass(frozen=True)
class SubmittedJob:
    """A job, and the folder that holds its inputs and receives its result."""

    key: str
    job: Job
    roster: Roster
    folder: Path
    idle_timeout_s: float


@dataclass
class _StandingJob:
    name: str
    latest: SubmittedJob
    created_unix_s: float
    idle_since_unix_s: float | None = None
    """None while it has a job."""
    progress: tuple[int, int] | None = None
    """None until it has begun its job."""
    is_reused: bool = False

    def serves(self, submitted: SubmittedJob) -> bool:
        """Return whether a job is for the same task and sites, and unless the task is over, quorum."""
        own, other = self.latest.roster, submitted.roster
        has_quorum = own.min_sites == other.min_sites or submitted.job.kind in ("validate", "deliver")
        return has_quorum and (self.latest.job.spec, own.sites) == (submitted.job.spec, other.sites)


class Dispatcher:
    """Assigns each job to an idle standing job of its task, or else to a new one. Thread-safe.

    A job is identified by a key that the node derives from its purpose and inputs.

    Args:
        folder: Holds one subfolder for each job.
        includes_sites: Given a standing job's name, some sites and a time, returns whether it runs at each
            of those sites that has been in contact since then, and at none that has gone silent. NVFlare
            cannot add a site to a running job.
        board: Learns which sites failed, and says which idle standing jobs will get no more work.
        now_unix_s: The clock.
    """

    def __init__(
        self,
        folder: Path,
        includes_sites: Callable[[str, Collection[str], float], bool],
        board: OfferBoard,
        now_unix_s: Callable[[], float] = time.time,
    ) -> None:
        self._folder, self._includes_sites, self._now_unix_s = folder, includes_sites, now_unix_s
        self._board, self._changed = board, threading.Condition()
        self._standing: dict[str, _StandingJob] = {}
        # Kept in memory, because a full disk is a likely cause.
        self._failures: dict[str, Outcome] = {}
        # The jobs of an earlier process are submitted again.
        for inputs in list(folder.glob(f"*/{INPUTS_FOLDER}")):
            shutil.rmtree(inputs, ignore_errors=True)

    def upload(self, key: FileName, name: FileName, offset: int, data: bytes) -> None:
        """Store one chunk of a job's input file. If that fails, the job's inputs are deleted.

        Args:
            key: The job.
            name: The file's digest.
            offset: The chunk's position in the file, in bytes.
            data: The chunk.

        Raises:
            JobFailedError: An earlier chunk is missing.
            OSError: The disk is full.
        """
        inputs = self._folder / key / INPUTS_FOLDER
        with self._changed:
            if self._find(key) is not None:
                return
            try:
                inputs.mkdir(parents=True, exist_ok=True)
                (inputs / name).touch()
                with (inputs / name).open("r+b") as file:
                    if file.seek(0, os.SEEK_END) < offset:
                        raise JobFailedError(f"the upload of {name} was interrupted")
                    file.seek(offset)
                    file.write(data)
            except OSError:
                shutil.rmtree(inputs, ignore_errors=True)
                raise

    def submit(self, key: FileName, job: Job, roster: Roster, idle_timeout_s: float) -> JobStatus:
        """Start a job whose inputs have been uploaded, unless it is running or has succeeded.

        That cancels the unfinished jobs of its `concurrency_group`.

        Args:
            key: The job.
            job: Its description.
            roster: The sites to ask.
            idle_timeout_s: How long its standing job waits for the next job before it ends.

        Raises:
            OSError: The disk is full.
        """
        folder = self._folder / key
        with self._changed:
            self._failures.pop(key, None)
            if (status := self._get_status(key)).state != "unknown":
                return status
            folder.mkdir(parents=True, exist_ok=True)
            (folder / RESULT_FILE).unlink(missing_ok=True)
            superseded = self._cancel_group(job.concurrency_group)
            self._cancel_abandoned_jobs()
            self._assign(SubmittedJob(key, job, roster, folder, idle_timeout_s))
            self._delete_old_jobs()
            return self._get_status(key).model_copy(update={"superseded": superseded})

    def wait(self, key: FileName, known: JobStatus | None, timeout_s: float) -> JobStatus:
        """Return a job's status as soon as it changes (long polling).

        Args:
            key: The job.
            known: The status that the caller has, or None to return at once.
            timeout_s: How long to wait before returning the unchanged status.
        """
        with self._changed:
            self._changed.wait_for(lambda: self._get_status(key) != known, timeout_s)
            return self._get_status(key)

    def download(self, key: FileName, offset: int) -> bytes:
        """Return up to `CHUNK_BYTES` of a finished job's adapter file, from byte `offset` on."""
        with (self._folder / key / RESULT_FILE).open("rb") as file:
            return os.pread(file.fileno(), CHUNK_BYTES, offset)

    def cancel(self, key: FileName) -> None:
        """Mark an unfinished job as failed and stop using its standing job, which the caller must abort."""
        with self._changed:
            if (standing := self._find(key)) is not None:
                del self._standing[standing.name]
                if standing.progress is not None:
                    # An earlier refusal would keep a slow network absent, and have all its jobs cancelled.
                    sites = [SiteHeartbeat(name=name) for name in standing.latest.roster.sites]
                    self._board.record_outcome(standing.latest.job.spec.digest, sites)
                self._store(standing.latest, Outcome.from_error(JobFailedError("the job was cancelled")))

    def next_job(self, name: str, timeout_s: float) -> SubmittedJob | Literal["idle", "stop"]:
        """Wait up to `timeout_s` for the job that the standing job `name` must run (long polling).

        Returns:
            The job; `idle` if there is none yet; or `stop` if the standing job must end.
        """
        with self._changed:
            self._changed.wait_for(lambda: self._standing.get(name) not in self._list_idle(), timeout_s)
            if (standing := self._standing.get(name)) is None:
                return "stop"
            if standing.idle_since_unix_s is None:
                return standing.latest
            latest, idle_s = standing.latest, self._now_unix_s() - standing.idle_since_unix_s
            if idle_s < latest.idle_timeout_s and (
                idle_s < _MIN_IDLE_S or self._board.expects_work(latest.job.spec.digest, latest.roster.sites)
            ):
                return "idle"
            del self._standing[name]
            return "stop"

    def report_progress(self, name: str, done: int, total: int) -> None:
        """Record the progress of a standing job's current job.

        Args:
            name: The standing job.
            done: Number of replies that the sites have sent.
            total: Number of replies that the whole job needs.
        """
        with self._changed:
            if (standing := self._standing.get(name)) is not None:
                standing.progress = done, total
                self._changed.notify_all()

    def finish(self, name: str, outcome: Outcome, *, is_reusable: bool) -> None:
        """Store the outcome of a standing job's current job, and delete that job's inputs.

        Args:
            name: The standing job. It must have reported progress on this job.
            outcome: The metrics or the reason for failure. A trained adapter must be on disk already.
            is_reusable: Whether the standing job can run another job.
        """
        with self._changed:
            standing = self._standing.get(name)
            if standing is None or standing.progress is None:
                return
            is_duplicate = any(each.serves(standing.latest) for each in self._list_idle())
            standing.idle_since_unix_s, standing.progress = self._now_unix_s(), None
            if is_duplicate or not is_reusable:
                del self._standing[name]
            self._make_room()
            self._store(standing.latest, outcome)

    def handle_exit(self, name: str, status: str) -> None:
        """Forget the standing job `name`, which ended with NVFlare's `status`, and fail its job, if any.

        A job that was assigned to it just as it ended moves to another standing job instead.
        """
        with self._changed:
            standing = self._standing.pop(name, None)
            if standing is None or standing.idle_since_unix_s is not None:
                return
            if standing.is_reused and standing.progress is None:
                self._assign(standing.latest)
            else:
                error = JobFailedError(f"NVFlare's server ended the job: {status}; see the server's log")
                self._store(standing.latest, Outcome.from_error(error))

    def _assign(self, submitted: SubmittedJob) -> None:
        self._changed.notify_all()
        for idle in self._list_idle():
            if idle.serves(submitted):
                if self._includes_sites(idle.name, submitted.roster.sites, idle.created_unix_s):
                    idle.latest, idle.idle_since_unix_s, idle.is_reused = submitted, None, True
                    return
                del self._standing[idle.name]
        name = f"task-{submitted.job.spec.digest[2:10]}-{secrets.token_hex(8)}"
        self._standing[name] = _StandingJob(name, submitted, self._now_unix_s())
        self._make_room()

    def _cancel_group(self, group: str | None) -> tuple[str, ...]:
        """Cancel the unfinished jobs of a concurrency group, and return the names of their standing jobs."""
        found = [each for each in self._list_busy() if group and each.latest.job.concurrency_group == group]
        for standing in found:
            self.cancel(standing.latest.key)
        return tuple(each.name for each in found)

    def _cancel_abandoned_jobs(self) -> None:
        """Cancel overdue jobs whose standing job never started, as when their node was killed."""
        for submitted in [each.latest for each in self._list_busy()]:
            is_overdue = submitted.roster.reply_deadline_unix_s < self._now_unix_s()
            if is_overdue and self._get_status(submitted.key).state == "starting":
                self.cancel(submitted.key)

    def _make_room(self) -> None:
        """End the least recently used idle standing jobs while another one has no place."""
        excess = max(0, len(self._standing) - MAX_STANDING_JOBS)
        for idle in sorted(self._list_idle(), key=lambda each: each.idle_since_unix_s or 0)[:excess]:
            del self._standing[idle.name]

    def _list_idle(self) -> list[_StandingJob]:
        return [each for each in self._standing.values() if each.idle_since_unix_s is not None]

    def _list_busy(self) -> list[_StandingJob]:
        return [each for each in self._standing.values() if each.idle_since_unix_s is None]

    def _find(self, key: str) -> _StandingJob | None:
        return next((each for each in self._list_busy() if each.latest.key == key), None)

    def _get_status(self, key: str) -> JobStatus:
        if (standing := self._find(key)) is not None:
            done, total = standing.progress or (0, 1)
            is_up = standing.is_reused or standing.progress is not None
            return JobStatus(
                state="running" if is_up else "starting", standing_job=standing.name, done=done, total=total
            )
        if key in self._failures:
            return JobStatus(state="finished", outcome=self._failures[key])
        # A job whose files are lost counts as unknown, so that the node submits it again.
        with suppress(OSError, ValidationError):
            stored = JobStatus.model_validate_json((self._folder / key / _STATUS_FILE).read_bytes())
            if stored.result_bytes == _get_result_size(self._folder / key):
                return stored
        return JobStatus(state="unknown")

    def _store(self, submitted: SubmittedJob, outcome: Outcome) -> None:
        self._changed.notify_all()
        self._board.record_outcome(submitted.job.spec.digest, outcome.heartbeats)
        folder = submitted.folder
        shutil.rmtree(folder / INPUTS_FOLDER, ignore_errors=True)
        if outcome.failure is None:
            status = JobStatus(state="finished", outcome=outcome, result_bytes=_get_result_size(folder))
            try:
                atomic_write(folder / _STATUS_FILE, status.model_dump_json().encode())
            except OSError as error:
                outcome = Outcome.from_error(error)
        if outcome.failure is not None:
            shutil.rmtree(folder, ignore_errors=True)
            self._failures = dict([*self._failures.items(), (submitted.key, outcome)][-MAX_STORED_JOBS:])

    def _delete_old_jobs(self) -> None:
        ended = [folder for folder in list_newest_first(self._folder) if self._find(folder.name) is None]
        for folder in ended[MAX_STORED_JOBS:]:
            shutil.rmtree(folder, ignore_errors=True)


def _get_result_size(folder: Path) -> int:
    file = folder / RESULT_FILE
    return file.stat().st_size if file.exists() else 0
