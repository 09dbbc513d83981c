"""NVFlare controller of a standing job: delivers each job's requests to the sites and fetches the replies.

This runs inside NVFlare's server. It sees adapters and loss sums, never records, and does not import torch.
`workflow` decides what to send, and aggregates the replies.
"""

import os
import queue
import time
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from functools import partial
from pathlib import Path
from typing import TypeVar

from nvflare.apis.fl_constant import FLContextKey
from nvflare.apis.job_def import JobMetaKey
from nvflare.apis.signal import Signal
from nvflare.app_common.abstract.fl_model import FLModel
from nvflare.app_common.workflows.model_controller import ModelController

from contracts.errors import ProtocolError
from contracts.job import Job
from tier_local.common.errors import InnerRoundError, ServerUnavailableError
from tier_local.common.files import mmap_file
from tier_local.common.network import Roster
from tier_local.common.rules import Rule
from tier_local.messages import (
    DryRun,
    Evaluate,
    Failure,
    InnerRound,
    Precheck,
    Reply,
    Request,
    Statistics,
    Train,
    Validate,
    decode_heartbeat,
    decode_reply,
    encode_request,
)
from tier_local.nvflare.dispatcher_rpc import connect_dispatcher
from tier_local.nvflare.file_transfer import CellTransport
from tier_local.nvflare.provisioning.job_folder import EVALUATE_TASK, TRAIN_TASK
from tier_local.server.dispatcher import INPUTS_FOLDER, LONG_POLL_S, SubmittedJob
from tier_local.server.outcome import RESULT_FILE, Heartbeats, Outcome
from tier_local.server.participants import OutgoingRequest
from tier_local.server.replies import ReplyReader
from tier_local.server.workflow import run_workflow

_RESOURCE_RULES = (Rule.MEMORY, Rule.GPU, Rule.DEVICE)
"""Rules whose refusals can depend on the state of a site's process."""
_MAX_CONCURRENT_FETCHES = 4
_POLL_SECONDS = 0.1
_CHUNK_TIMEOUT_SECONDS = 15.0
"""Timeout for fetching one chunk of a site's adapter."""

T = TypeVar("T")


class InnerRoundController(ModelController):  # type: ignore[misc] # NVFlare ships no types
    """NVFlare workflow that runs the jobs that the server's `Dispatcher` assigns to it, one at a time.

    It ends after a job in which a site failed or did not reply. That stops the sites that are still working,
    and gives every site a new process for the next job.
    """

    def __init__(self) -> None:
        # Site failures are handled here, so NVFlare must not abort the job on them.
        super().__init__(persistor_id="", ignore_result_error=True)
        self._heartbeats = Heartbeats()
        self._unfinished_requests = 0
        self._report_progress: Callable[[int, int], None] = lambda _done, _total: None

    def run(self) -> None:
        """Run jobs until the dispatcher or NVFlare ends this standing job, or a site drops out of it."""
        name = self.fl_ctx.get_prop(FLContextKey.JOB_META)[JobMetaKey.JOB_NAME]
        dispatcher = connect_dispatcher(self.engine.get_cell(), self.abort_signal)
        self._report_progress = partial(dispatcher.report_progress, name)
        has_worked = False
        try:
            while (submitted := dispatcher.next_job(name, LONG_POLL_S)) != "stop":
                if self.abort_signal.triggered or (has_worked and self._has_lost_a_site()):
                    return
                if submitted != "idle":
                    outcome, has_worked = self._run_job(submitted), True
                    is_reusable = not (self._unfinished_requests or self._is_over(submitted.roster))
                    dispatcher.finish(name, outcome, is_reusable=is_reusable)
        except ServerUnavailableError:
            # An abort also interrupts the calls to the dispatcher.
            if not self.abort_signal.triggered:
                raise

    def _has_lost_a_site(self) -> bool:
        return any(self.get_client_disconnect_time(client.name) for client in self.engine.get_clients())

    def _run_job(self, submitted: SubmittedJob) -> Outcome:
        """Return a job's outcome. Expected errors become part of it, so that the node sees them."""
        self._heartbeats = Heartbeats()
        self._report_progress(0, 1)
        try:
            outcome = self._run_workflow(submitted.job, submitted.roster, submitted.folder)
        except (InnerRoundError, ProtocolError, OSError) as error:
            outcome = Outcome.from_error(error)
        self.cancel_all_tasks(fl_ctx=self.fl_ctx)
        return self._heartbeats.attach(outcome)

    def _run_workflow(self, job: Job, roster: Roster, folder: Path) -> Outcome:
        inputs, result_file = folder / INPUTS_FOLDER, folder / RESULT_FILE
        outcome = run_workflow(
            job,
            roster,
            {digest: mmap_file(inputs / digest) for digest in job.input_digests},
            partial(self._collect_replies, job, roster, folder),
            result_file,
        )
        if job.kind == "train" and not job.is_dry_run:
            with result_file.open("rb") as file:
                os.fsync(file.fileno())
        return outcome

    def _is_over(self, roster: Roster) -> bool:
        return self.abort_signal.triggered or _has_passed(roster.reply_deadline_unix_s)

    def _collect_replies(
        self, job: Job, roster: Roster, work: Path, delivery: OutgoingRequest[T]
    ) -> dict[str, T | Failure]:
        """Return the replies, by site, that were fully fetched in time."""
        stop = Signal(parent=self.abort_signal)
        transport = CellTransport(
            self.engine.get_cell(), stop, _CHUNK_TIMEOUT_SECONDS, peers=len(delivery.sites)
        )
        fetches: dict[str, Future[T | Failure]] = {}
        share_deadline_unix_s = _share_deadline(roster, delivery)

        def should_stop() -> bool:
            # A frozen site that is not needed must not use up the time of the later inner rounds.
            usable = sum(
                _succeeded(each) and not isinstance(each.result(), Failure) for each in fetches.values()
            )
            return self._is_over(roster) or (
                usable >= delivery.min_replies and _has_passed(share_deadline_unix_s)
            )

        # Not a context manager: shutdown must not wait for a site that froze in mid-transfer.
        pool = ThreadPoolExecutor(_MAX_CONCURRENT_FETCHES)
        try:
            remaining, request = len(delivery.sites), delivery.request
            publish = partial(delivery.publish, transport, job.spec.manifest, work)
            for site, reply in self._request_work(delivery, publish, should_stop):
                fetches[site] = pool.submit(delivery.receive, ReplyReader(job, transport, work), reply)
                if isinstance(request, Train | Evaluate | Statistics | Validate):
                    received = delivery.turn + len(fetches)
                    self._report_progress(*_count_replies(roster, request.inner_round, received))
                remaining -= isinstance(reply, Failure)
                if remaining < delivery.min_replies:
                    # Too few sites remain. Fail early, so that the submitter can retry.
                    break
            while wait(fetches.values(), _POLL_SECONDS).not_done and not should_stop():
                pass
        finally:
            stop.trigger(True)
            pool.shutdown(wait=False, cancel_futures=True)
            transport.close()
        for site, fetched in fetches.items():
            if fetched.done() and not fetched.cancelled() and (error := fetched.exception()) is not None:
                self.error(f"cannot store the reply of site {site}: {error}")
        return {site: f.result() for site, f in fetches.items() if _succeeded(f)}

    def _request_work(
        self, delivery: OutgoingRequest[T], publish: Callable[[], Request], should_stop: Callable[[], bool]
    ) -> Iterator[tuple[str, Reply]]:
        """Yield the refusals of the job's precheck and then, if enough sites accept, the work's replies."""
        accepted, declined = 0, set()
        if delivery.precheck is not None:
            for site, reply in self._broadcast(delivery.precheck, delivery.sites, should_stop):
                if isinstance(reply, Failure):
                    declined.add(site)
                    yield site, reply
                else:
                    accepted += 1
                if accepted == delivery.min_replies:
                    break
            else:
                return
        yield from self._broadcast(publish(), set(delivery.sites) - declined, should_stop)

    def _broadcast(
        self, request: Request, sites: Collection[str], should_stop: Callable[[], bool]
    ) -> Iterator[tuple[str, Reply]]:
        """Send a request, and yield replies until all have arrived, `should_stop`, or no site is left."""
        # If a site replied only to the later of two tasks, NVFlare would remove the earlier one twice and
        # then stop removing tasks.
        self.cancel_all_tasks(fl_ctx=self.fl_ctx)
        connected = {client.name for client in self.engine.get_clients()}
        targets = [site for site in sorted(sites) if site in connected]
        if not targets:
            return
        received: queue.SimpleQueue[FLModel] = queue.SimpleQueue()
        # NVFlare requires parameters or metrics in every message.
        task = FLModel(metrics={}, meta=encode_request(request))
        name = TRAIN_TASK if request.job.kind == "train" else EVALUATE_TASK
        self.send_model(name, task, targets, callback=received.put)
        is_work = not isinstance(request, Precheck | DryRun)
        if is_work:
            self._unfinished_requests += len(targets)
        count = 0
        while count < len(targets) and not should_stop():
            # Check this before reading the queue, so that a last-moment reply is not lost.
            nobody_left = not self.get_num_standing_tasks()
            try:
                response = received.get(timeout=_POLL_SECONDS)
            except queue.Empty:
                if nobody_left:
                    return
            else:
                count += 1
                site, reply = str(response.meta["client_name"]), decode_reply(response.meta)
                if is_work and not _needs_restart(reply):
                    self._unfinished_requests -= 1
                self._heartbeats.record(decode_heartbeat(site, response.meta), reply)
                yield site, reply


def _share_deadline(roster: Roster, delivery: OutgoingRequest[T]) -> float:
    """Return when a request has used its share of the time that is left until the reply deadline."""
    inner, now_unix_s = delivery.request.inner_round, time.time()
    # The first inner round also loads the model and tokenizes the records.
    shares = min(2, inner.total) if inner.number == 1 else inner.total - inner.number + 1
    available_s = delivery.time_share * (roster.reply_deadline_unix_s - now_unix_s)
    return now_unix_s + available_s / (shares * delivery.turns - delivery.turn)


def _count_replies(roster: Roster, inner: InnerRound, received: int) -> tuple[int, int]:
    """Return a job's progress in replies. Sites do not report their steps, which would reveal their size."""
    sites = len(roster.sites)
    return (inner.number - 1) * sites + received, inner.total * sites


def _needs_restart(reply: Reply) -> bool:
    """Return whether a site failed in a way that can outlast the job, such as an error of its GPU."""
    return isinstance(reply, Failure) and reply.rule in (None, *_RESOURCE_RULES)


def _has_passed(deadline_unix_s: float) -> bool:
    return time.time() >= deadline_unix_s


def _succeeded(fetched: Future[T]) -> bool:
    return fetched.done() and not fetched.cancelled() and fetched.exception() is None
