"""Long operations, each in a process of its own, so that its memory is freed and it can be killed."""

import os
import pickle
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from http import HTTPStatus

from pydantic_core import to_jsonable_python

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError
from collegium.common.machine.api.store import ApiStore, Job, JobError
from collegium.common.machine.errors import ConflictError, translate_errors
from collegium.common.system.processes import die_with_parent

ProgressCallback = Callable[[str], None]
Operation = Callable[[ProgressCallback], object]
"""A picklable function whose result can be converted to JSON."""

_TIMEOUT_S = 12 * 3600
"""Enough to download a large base model."""
_STATUS_BY_EXIT_CODE = {ExitCode.BAD_INPUT: 422, ExitCode.REFUSED: 409}
_STATUS_BY_CODE = {"not_found": 404, "no_task": 404, "system_setup_failed": 409, "precondition_failed": 412}


def get_http_status(error: CommandError) -> HTTPStatus:
    """Return the status with which the API reports an operation's error."""
    return HTTPStatus(_STATUS_BY_CODE.get(error.code) or _STATUS_BY_EXIT_CODE.get(error.exit_code, 503))


class JobRunner:
    """Runs one job of each kind at a time. Thread-safe. Creating it fails the jobs of an earlier process."""

    def __init__(self, store: ApiStore) -> None:
        self._store, self._lock = store, threading.Lock()
        self._latest: dict[str, int] = {}
        for job in store.list_jobs():
            _fail_if_running(store, job, "interrupted", "the API was restarted; send the request again")

    def start(self, job: Job, operation: Operation, clean_up: Callable[[], None]) -> None:
        """Start a job, and call `clean_up` when its process has ended.

        Raises:
            ConflictError: A job of this kind is still running.
        """
        with self._lock:
            if (latest := self._latest.get(job.kind)) and self._store.get_job(latest).state == "running":
                raise ConflictError(f"job {latest} of this kind is still running: wait for it", "job_running")
            self._store.save_job(job)
            self._latest[job.kind] = job.id
        threading.Thread(target=self._supervise, args=(job, operation, clean_up), daemon=True).start()

    def _supervise(self, job: Job, operation: Operation, clean_up: Callable[[], None]) -> None:
        command = [sys.executable, "-P", "-m", __name__, str(os.getpid())]
        failure = "crashed", "the job's process ended unexpectedly; see the API's log"
        try:
            with subprocess.Popen(command, stdin=subprocess.PIPE, process_group=0) as process:
                try:
                    process.communicate(pickle.dumps((self._store, job, operation)), _TIMEOUT_S)
                except subprocess.TimeoutExpired:
                    failure = "timed_out", f"the job did not finish within {_TIMEOUT_S} s"
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
        finally:
            clean_up()
            _fail_if_running(self._store, self._store.get_job(job.id), *failure)


def _fail_if_running(store: ApiStore, job: Job, code: str, detail: str, status: int = 503) -> None:
    if job.state == "running":
        error = JobError(code=code, detail=detail, status=status)
        store.save_job(Job(id=job.id, kind=job.kind, state="failed", error=error))


def _run(store: ApiStore, job: Job, operation: Operation) -> None:
    try:
        with translate_errors():
            result = operation(lambda message: store.save_job(job.model_copy(update={"progress": message})))
    except CommandError as error:
        _fail_if_running(store, job, error.code, str(error), get_http_status(error))
    else:
        store.save_job(Job(id=job.id, kind=job.kind, state="succeeded", result=to_jsonable_python(result)))


if __name__ == "__main__":
    die_with_parent(int(sys.argv[1]))
    # The bytes come from the API's own process, through a pipe.
    _run(*pickle.load(sys.stdin.buffer))  # noqa: S301
