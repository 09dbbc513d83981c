"""Long operations, each in a process of its own, so that its memory is freed and it can be killed."""

import threading
from collections.abc import Callable
from functools import partial
from http import HTTPStatus

from pydantic_core import to_jsonable_python

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError
from collegium.common.machine.api.store import ApiJob, ApiStore, JobError
from collegium.common.machine.commands import run_operation
from collegium.common.machine.errors import MachineStateError
from collegium.common.system.isolation import CRASHED, Spawn

_Report = Callable[[str], None]
_Describe = Callable[[object], str | None]
JobWork = Callable[[_Report], object]
"""A picklable function whose result can be converted to JSON."""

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

    def start(self, job: ApiJob, work: JobWork, clean_up: Callable[[], None], describe: _Describe) -> None:
        """Start a job, call `clean_up` when its process has ended, and audit its result with `describe`.

        Raises:
            MachineStateError: A job of this kind is still running.
        """
        with self._lock:
            if (latest := self._latest.get(job.kind)) and self._store.get_job(latest).state == "running":
                raise MachineStateError(
                    f"job {latest} of this kind is still running: wait for it", "job_running"
                )
            self._store.save_job(job)
            self._latest[job.kind] = job.id
        threading.Thread(target=self._supervise, args=(job, work, clean_up, describe), daemon=True).start()

    def _supervise(
        self, job: ApiJob, work: JobWork, clean_up: Callable[[], None], describe: _Describe
    ) -> None:
        try:
            try:
                result = run_operation(partial(_run, self._store, job, work), object, Spawn(job.kind))
            finally:
                clean_up()
            done = ApiJob(id=job.id, kind=job.kind, state="succeeded", result=result)
            self._store.save_job(done, describe(result))
        except CommandError as error:
            _fail_if_running(self._store, job, error.code, str(error), get_http_status(error))
        except Exception:
            _fail_if_running(self._store, job, CRASHED, "the job ended unexpectedly; see the API's log")
            raise


def _fail_if_running(store: ApiStore, job: ApiJob, code: str, detail: str, status: int = 503) -> None:
    if job.state == "running":
        error = JobError(code=code, detail=detail, status=status)
        store.save_job(ApiJob(id=job.id, kind=job.kind, state="failed", error=error))


def _run(store: ApiStore, job: ApiJob, work: JobWork) -> object:
    return to_jsonable_python(
        work(lambda message: store.save_job(job.model_copy(update={"progress": message})))
    )
