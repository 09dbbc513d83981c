"""Running an inner job on a network's deployed NVFlare server.

Jobs are submitted with an idempotency token, which the server stores. A repeated request, for example after a
crash, resumes the existing job, whether running or finished. If that job failed, each request submits one new
attempt, because a hospital may allow today what it refused yesterday.
"""

import contextlib
import json
import os
import tempfile
import time
from collections.abc import Iterator
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

from collegium.system.retry import call_with_retry
from contracts.digests import sha256_digest
from tier_local.errors import DeadlineExceededError, InvalidInputError, JobFailedError
from tier_local.files import mmap_copy
from tier_local.job.exchange import OUTCOME_FILE, RESULT_FILE, Outcome
from tier_local.job.request import LOG_FILE, JobRequest
from tier_local.provisioning.admin_session import CONNECT_SECONDS, ServerUnavailableError, admin_session
from tier_local.provisioning.kit import Kit
from tier_local.report import PROGRESS_FILE, Progress, Stage

_POLL_SECONDS = 0.25
_SCRATCH_PREFIX = "collegium-inner-"
_COMPLETED = "FINISHED:COMPLETED"
_FINISHED_PREFIX = "FINISHED"
_SUBMITTED = "SUBMITTED"
_RUNNING = "RUNNING"
_OUTCOME_TIMEOUT_S = 15.0
"""How long to retry downloading a finished job's outcome before it counts as lost."""


class _OutcomeLostError(JobFailedError):
    """The server finished the job but cannot deliver its outcome."""


def run_deployed(request: JobRequest) -> tuple[Outcome, memoryview | None]:
    """Run a job on the network's deployed NVFlare server, and wait for it to finish.

    A request with the same `purpose` and inputs resumes the existing job, which continues if this process is
    killed. An unreachable server is retried until the deadline. Meanwhile this process's stdout and stderr go
    to the job's log.

    Returns:
        The job's outcome, which may report a failure, and the averaged adapter's file if there is one.

    Raises:
        InvalidInputError: The network has no `admin_kit`.
        DeadlineExceededError: The deadline passed; the job is aborted.
        JobFailedError: The server is unreachable, rejects the job, or ends it without an outcome.
    """

    def run() -> tuple[Outcome, memoryview | None]:
        with open_session(request) as session:
            return run_in_session(session, request)

    return call_with_retry(run, ServerUnavailableError, request.deadline_unix_s - time.time())


def run_in_session(session: Any, request: JobRequest) -> tuple[Outcome, memoryview | None]:
    """Submit or resume a job in an open NVFlare admin session, and wait for it to finish.

    If an earlier request's job failed or its outcome was lost, one new attempt is submitted.

    Returns:
        The job's outcome, and the aggregated adapter's file if the job produced one.

    Raises:
        DeadlineExceededError: The deadline passed; the job is aborted.
        JobFailedError: The server rejects the job, or ends it without an outcome.
    """
    for attempt in count(1):
        token = f"{_submit_token(request)}.{attempt}"
        job_id = _find_job(session, token)
        is_new = job_id is None
        if job_id is None:
            job_id = _submit(session, request, token)
        status = _wait_for_job(session, request, job_id)
        if status == _COMPLETED:
            try:
                outcome, adapter = call_with_retry(
                    partial(_download, session, job_id), _OutcomeLostError, _OUTCOME_TIMEOUT_S
                )
            except _OutcomeLostError:
                # The server's disk may have been full. Try a new job, or every request would find this one.
                if is_new:
                    raise
                continue
            if outcome.failure is None or is_new:
                return outcome, adapter
        elif is_new:
            break
    raise JobFailedError(
        f"NVFlare's server ended the job: {status}; the log is {request.out_folder / LOG_FILE}"
    )


def _is_too_late(request: JobRequest) -> bool:
    """Return whether the deadline for the sites' replies has passed."""
    return request.reply_deadline_unix_s is not None and time.time() >= request.reply_deadline_unix_s


def _submit_token(request: JobRequest) -> str:
    """Build the idempotency token from the request's purpose and a digest of all its inputs."""
    content = {
        "kind": request.kind,
        "spec": sha256_digest(request.spec),
        "parent": request.parent_digest,
        "adapters": {name: sha256_digest(data) for name, data in request.adapters.items()},
        "recipes": {name: recipe.model_dump() for name, recipe in request.recipes.items()},
        "sites": sorted(site.name for site in request.network.sites),
        "policies": request.network.approved_policy_digests,
    }
    digest = sha256_digest(json.dumps(content, sort_keys=True).encode()).removeprefix("0x")[:16]
    return f"{request.purpose}.{digest}"


@contextlib.contextmanager
def open_session(request: JobRequest) -> Iterator[Any]:
    """Open an NVFlare admin session, redirecting this process's output to the job's log meanwhile.

    Raises:
        InvalidInputError: The network has no `admin_kit`.
        JobFailedError: The server is unreachable or rejects the request. Session calls raise this too.
    """
    if request.network.admin_kit is None:
        raise InvalidInputError("the network file must set admin_kit")
    left_s = request.deadline_unix_s - time.time()
    kit = Kit.load(request.network.admin_kit)
    with _redirect_output(request), admin_session(kit, max(1.0, min(CONNECT_SECONDS, left_s))) as session:
        yield session


def _find_job(session: Any, token: str) -> str | None:
    """Return the id of the job with this token, or None.

    Must precede submission: a rebuilt job has a new reply deadline, and NVFlare rejects a known token with
    different content.
    """
    from nvflare.fuel.flare_api.api_spec import JobNotFound

    with contextlib.suppress(JobNotFound):
        for job in session.list_jobs(submit_token=token):
            return str(job["job_id"])
    return None


def _submit(session: Any, request: JobRequest, token: str) -> str:
    """Submit the job and return its id. Deletes the job folder now, as the process may be killed later."""
    with tempfile.TemporaryDirectory(prefix=_SCRATCH_PREFIX) as scratch:
        return str(session.submit_job(str(request.write_folder(Path(scratch))), submit_token=token))


def _wait_for_job(session: Any, request: JobRequest, job_id: str) -> str:
    """Poll until the job finishes, and return its final status.

    Aborts the job and raises if the deadline passes, or if the reply deadline passes before it starts.
    """
    from nvflare.fuel.flare_api.api_spec import JobNotFound, JobNotRunning

    progress = Progress(
        stage=Stage.STARTING, done=0, total=1, unit="steps" if request.kind == "train" else "records"
    )
    while True:
        status = str(session.get_job_status(job_id))
        if status.startswith(_FINISHED_PREFIX):
            return status
        if status == _RUNNING:
            at_work = Stage.TRAINING if request.kind == "train" else Stage.EVALUATING
            progress = progress.model_copy(update={"stage": at_work})
        progress.write(request.out_folder / PROGRESS_FILE)
        try:
            request.check_deadline()
            if status == _SUBMITTED and _is_too_late(request):
                raise JobFailedError(f"fewer than {request.network.required_sites} sites are connected")
        except (DeadlineExceededError, JobFailedError):
            with contextlib.suppress(JobNotFound, JobNotRunning):
                session.abort_job(job_id)
            raise
        time.sleep(_POLL_SECONDS)


def _download(session: Any, job_id: str) -> tuple[Outcome, memoryview | None]:
    """Download a finished job's outcome and adapter. Raises `_OutcomeLostError`."""
    from nvflare.fuel.flare_api.api_spec import InternalError

    with tempfile.TemporaryDirectory(prefix=_SCRATCH_PREFIX) as scratch:
        try:
            result = Path(session.download_job_result(job_id, destination=str(Path(scratch) / "result")))
        except InternalError as error:
            # The server is reachable; it has lost the result.
            raise _OutcomeLostError(f"cannot download the outcome of the job {job_id}: {error}") from error
        outcomes = sorted(result.rglob(OUTCOME_FILE))
        if not outcomes:
            raise _OutcomeLostError(f"the job {job_id} ended without an outcome")
        adapter = outcomes[0].with_name(RESULT_FILE)
        return Outcome.read(outcomes[0]), mmap_copy(adapter) if adapter.exists() else None


@contextlib.contextmanager
def _redirect_output(request: JobRequest) -> Iterator[None]:
    """Redirect this process's stdout and stderr to the job's log."""
    log = os.open(request.out_folder / LOG_FILE, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    saved = os.dup(1), os.dup(2)
    os.dup2(log, 1)
    os.dup2(log, 2)
    os.close(log)
    try:
        yield
    finally:
        for descriptor, original in zip((1, 2), saved, strict=True):
            os.dup2(original, descriptor)
            os.close(original)
