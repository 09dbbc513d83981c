"""Server side of a job: sends the assignment to the sites and aggregates their replies.

A precheck comes first: no site starts until enough sites have accepted. Otherwise a hospital could spend its
daily budget on a job that fails because another one refuses.

This runs inside NVFlare's server. It sees adapters and loss sums, never records, and does not import torch.
Replies are aggregated in order of site name, so the result does not depend on arrival order.
"""

import contextlib
import queue
import shutil
import threading
import time
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from nvflare.apis.signal import Signal
from nvflare.app_common.abstract.fl_model import FLModel
from nvflare.app_common.workflows.model_controller import ModelController

from collegium.cli.exit_codes import ExitCode
from contracts.adapter.manifest import Tensors
from contracts.api.status import SiteHeartbeat
from contracts.errors import ProtocolError
from contracts.sanitize import sanitize_excerpt
from contracts.task import TaskSpec
from contracts.task.parent import extract_adapter
from tier_local.errors import (
    PROCESS_KILLED_MESSAGE,
    InnerRoundError,
    InvalidInputError,
    JobFailedError,
    SiteRefusalError,
)
from tier_local.files import mmap_chunks
from tier_local.job.exchange import (
    JOB_FILE,
    JOB_KIND_LABELS,
    OUTCOME_FILE,
    PARENT,
    RESULT_FILE,
    Assignment,
    DryRunFailure,
    FileReference,
    JobFile,
    Outcome,
    decode_failure,
    decode_heartbeat,
    decode_refusal_rule,
    encode_assignment,
    is_failure,
)
from tier_local.job.fedavg import write_mean
from tier_local.job.job_folder import CONFIG_FOLDER, EVALUATE_TASK, TRAIN_TASK
from tier_local.job.site_replies import FetchedReply, fetch_reply
from tier_local.job.transfers import FileTransport, publish_adapter
from tier_local.nvflare_patches.file_transfer import CellTransport
from tier_local.report import ExclusionReason, finite_or_none
from tier_local.training.scoring import StratumSums

WORK_FOLDER = "work"
"""Subfolder of the job's run folder that holds adapters in transit, as unnamed temporary files."""

_NVFLARE_TASK = {"train": TRAIN_TASK, "evaluate": EVALUATE_TASK}
_TASK_CHECK_SECONDS = 0.1
_MAX_CONCURRENT_FETCHES = 4
_POLL_SECONDS = 0.1
_CHUNK_TIMEOUT_SECONDS = 5.0
"""Timeout for fetching one chunk of a site's adapter."""


class InnerRoundController(ModelController):  # type: ignore[misc] # NVFlare ships no types
    """NVFlare workflow that runs one round on all sites, and finally writes an `Outcome` file."""

    def __init__(self) -> None:
        # Site failures are handled here, so NVFlare must not abort the job on them.
        super().__init__(persistor_id="", ignore_result_error=True, task_check_period=_TASK_CHECK_SECONDS)
        self._heartbeats: dict[str, SiteHeartbeat] = {}

    def run(self) -> None:
        """Send the job to the sites, aggregate their replies, and write `outcome.json` to the run folder.

        A training job also writes the averaged adapter there; a dry run only collects what would stop each
        site. Refusals and expected errors are written to the outcome instead of raised, so that the submitter
        sees them.
        """
        workspace, job_id = self.engine.get_workspace(), self.fl_ctx.get_job_id()
        # get_app_config_dir does not work here: a provisioned server has no name for that folder.
        inputs = Path(workspace.get_app_dir(job_id)) / CONFIG_FOLDER
        results = Path(workspace.get_run_dir(job_id))
        try:
            outcome = self._run_round(JobFile.read(inputs / JOB_FILE), inputs, results)
        except SiteRefusalError as error:
            outcome = Outcome(
                failure=str(error), exit_code=error.exit_code, refused_by=error.site, rule=error.rule.value
            )
        except (InnerRoundError, ProtocolError) as error:
            code = error.exit_code if isinstance(error, InnerRoundError) else JobFailedError.exit_code
            outcome = Outcome(failure=str(error), exit_code=code)
        except OSError as error:
            failure = f"the network's server: {error.strerror or type(error).__name__}"
            outcome = Outcome(failure=failure, exit_code=JobFailedError.exit_code)
        partial_file = results / f"{OUTCOME_FILE}.part"
        outcome.model_copy(update={"heartbeats": tuple(self._heartbeats.values())}).write(partial_file)
        partial_file.replace(results / OUTCOME_FILE)

    def _run_round(self, job: JobFile, inputs: Path, results: Path) -> Outcome:
        spec = TaskSpec.parse((inputs / job.spec_file).read_bytes())
        if job.is_dry_run:
            return Outcome(dry_run_failures=tuple(self._dry_run(job, spec)))
        work = results / WORK_FOLDER
        work.mkdir()
        selected = _select_replies(job, self._collect_replies(job, spec, inputs, work))
        in_order = [selected.replies[site] for site in sorted(selected.replies)]
        if job.kind == "train":
            parent = _load_adapter(job.adapters[PARENT], spec, inputs, work)
            outcome = _aggregate_training(results / RESULT_FILE, spec, in_order, parent)
            if len(in_order) == 1 and selected.left_out:
                # The metrics would describe a single hospital, so omit them.
                outcome = Outcome(losses_nats=dict.fromkeys(outcome.losses_nats))
        else:
            outcome = _aggregate_losses(spec, in_order)
        # NVFlare sends the remaining files to the submitter, who already has the inputs.
        shutil.rmtree(work, ignore_errors=True)
        for files in job.adapters.values():
            for file in files:
                (inputs / file).unlink()
        return outcome.model_copy(
            update={"sites": tuple(sorted(selected.replies)), "sites_left_out": selected.left_out}
        )

    def _dry_run(self, job: JobFile, spec: TaskSpec) -> Iterator[DryRunFailure]:
        """Yield whatever would prevent each site from training or voting."""
        stop = Signal(parent=self.abort_signal)
        with _trigger_at(stop, job.reply_deadline_unix_s):
            for kind in JOB_KIND_LABELS:
                job_of_kind = job.model_copy(update={"kind": kind})
                replies = self._broadcast(
                    job_of_kind, _build_task(job_of_kind, spec, {}, is_precheck=True), job.sites, stop
                )
                metas = {_site_name(response): response.meta for response in replies}
                self.cancel_all_tasks(fl_ctx=self.fl_ctx)
                for site in job.sites:
                    if site not in metas:
                        yield DryRunFailure(
                            site=site, kind=kind, message=f"no reply: {PROCESS_KILLED_MESSAGE}"
                        )
                    elif (failure := decode_failure(metas[site])) is not None:
                        rule = decode_refusal_rule(metas[site])
                        yield DryRunFailure(
                            site=site, kind=kind, message=sanitize_excerpt(failure[1]), rule=rule
                        )

    def _collect_replies(
        self, job: JobFile, spec: TaskSpec, inputs: Path, work: Path
    ) -> dict[str, FetchedReply]:
        """Return the replies, by site, that were fully fetched before the reply deadline."""
        stop = Signal(parent=self.abort_signal)
        cell = self.engine.get_cell()
        transport = CellTransport(cell, stop, _CHUNK_TIMEOUT_SECONDS)
        fetches: dict[str, Future[FetchedReply]] = {}
        # Not a context manager: shutdown must not wait for a site that froze in mid-transfer.
        pool = ThreadPoolExecutor(_MAX_CONCURRENT_FETCHES)
        try:
            with _trigger_at(stop, job.reply_deadline_unix_s):
                remaining = len(job.sites)
                for response in self._request_work(job, spec, inputs, work, transport, stop):
                    fetches[_site_name(response)] = pool.submit(
                        fetch_reply, response.meta, job, spec, work, transport
                    )
                    remaining -= is_failure(response.meta)
                    if remaining < job.min_sites:
                        # Too few sites remain. Fail early, so that the submitter can retry.
                        break
                while wait(fetches.values(), _POLL_SECONDS).not_done and not stop.triggered:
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
        self, job: JobFile, spec: TaskSpec, inputs: Path, work: Path, transport: FileTransport, stop: Signal
    ) -> Iterator[FLModel]:
        """Yield the refusals of the precheck and then, if enough sites accept, the work's replies."""
        accepted, declined = 0, set()
        for response in self._broadcast(job, _build_task(job, spec, {}, is_precheck=True), job.sites, stop):
            if is_failure(response.meta):
                declined.add(_site_name(response))
                yield response
            else:
                accepted += 1
            if accepted == job.min_sites:
                break
        else:
            return
        # If a site replied only to the next task, NVFlare would remove the precheck twice and then stop
        # removing tasks.
        self.cancel_all_tasks(fl_ctx=self.fl_ctx)
        task = _build_task(job, spec, _publish_adapters(job, spec, inputs, work, transport))
        yield from self._broadcast(job, task, set(job.sites) - declined, stop)

    def _broadcast(
        self, job: JobFile, task: FLModel, sites: Collection[str], stop: Signal
    ) -> Iterator[FLModel]:
        """Send a task and yield replies until all have arrived, `stop` fires, or no site is left."""
        connected = {client.name for client in self.engine.get_clients()}
        targets = [site for site in sorted(sites) if site in connected]
        received: queue.SimpleQueue[FLModel] = queue.SimpleQueue()
        self.send_model(_NVFLARE_TASK[job.kind], task, targets, callback=received.put)
        count = 0
        while count < len(targets) and not stop.triggered:
            # Check this before reading the queue, so that a last-moment reply is not lost.
            nobody_left = not self.get_num_standing_tasks()
            try:
                response = received.get(timeout=_POLL_SECONDS)
            except queue.Empty:
                if nobody_left:
                    return
            else:
                count += 1
                self._record_heartbeat(response)
                yield response

    def _record_heartbeat(self, response: FLModel) -> None:
        site = _site_name(response)
        earlier = self._heartbeats.get(site)
        heartbeat = decode_heartbeat(site, response.meta).merge(earlier)
        # In a dry run, accepting the vote must not clear an earlier refusal to train.
        self._heartbeats[site] = heartbeat.model_copy(
            update={"problem": heartbeat.problem or (earlier and earlier.problem)}
        )


def _publish_adapters(
    job: JobFile, spec: TaskSpec, inputs: Path, work: Path, transport: FileTransport
) -> dict[str, FileReference]:
    """Publish the job's adapters for the sites to fetch, each as its canonical file."""
    return {
        name: publish_adapter(transport, spec.manifest, _load_adapter(files, spec, inputs, work), work)
        for name, files in sorted(job.adapters.items())
    }


def _load_adapter(files: Sequence[str], spec: TaskSpec, inputs: Path, work: Path) -> Tensors:
    """Join an adapter's chunk files and memory-map the result."""
    return extract_adapter(spec, mmap_chunks(((inputs / file).read_bytes() for file in files), work))


def _site_name(response: FLModel) -> str:
    return str(response.meta["client_name"])


def _build_task(
    job: JobFile, spec: TaskSpec, adapters: Mapping[str, FileReference], *, is_precheck: bool = False
) -> FLModel:
    """Build the NVFlare message that is sent to every site."""
    assignment = Assignment(
        kind=job.kind,
        spec=spec.canonical_bytes().decode(),
        parent_digest=job.parent_digest,
        round_number=job.round_number,
        adapters=dict(adapters),
        approved_policy_digests=job.approved_policy_digests,
        is_precheck=is_precheck,
        is_dry_run=job.is_dry_run,
    )
    # NVFlare requires parameters or metrics in every message.
    return FLModel(metrics={}, meta=encode_assignment(assignment))


@dataclass(frozen=True)
class _SelectedReplies:
    """The successful replies by site, and the reason why each other site is left out."""

    replies: Mapping[str, FetchedReply]
    left_out: Mapping[str, ExclusionReason]


def _select_replies(job: JobFile, by_site: Mapping[str, FetchedReply]) -> _SelectedReplies:
    """Separate successful replies from failed and missing ones.

    Raises:
        InnerRoundError: Too few sites succeeded. Carries the first failed site's error, and is a
            `SiteRefusalError` if that site's policy refused.
    """
    failures = {site: decode_failure(response.meta) for site, response in by_site.items()}
    replies = {site: response for site, response in by_site.items() if failures[site] is None}
    left_out: dict[str, ExclusionReason] = {
        site: "failed" if site in by_site else "no reply" for site in sorted(set(job.sites) - replies.keys())
    }
    if len(replies) < job.min_sites:
        for site in left_out:
            if (failure := failures.get(site)) is not None:
                exit_code, message = failure
                if (rule := decode_refusal_rule(by_site[site].meta)) is not None:
                    raise SiteRefusalError(site, rule)
                error = InvalidInputError if exit_code is ExitCode.BAD_INPUT else JobFailedError
                raise error(f"site {site}: {message}")
        is_time_up = job.reply_deadline_unix_s is not None and time.time() >= job.reply_deadline_unix_s
        why = "" if is_time_up else f": {PROCESS_KILLED_MESSAGE}"
        silent = ", ".join(left_out)
        raise JobFailedError(
            f"{len(replies)} sites replied, {job.min_sites} are required; no reply from {silent}{why}"
        )
    return _SelectedReplies(replies, left_out)


@contextlib.contextmanager
def _trigger_at(stop: Signal, at_unix_s: float | None) -> Iterator[None]:
    """Trigger `stop` at the given time, if any, unless the block has ended by then."""
    if at_unix_s is None:
        yield
        return
    timer = threading.Timer(max(0.0, at_unix_s - time.time()), stop.trigger, [True])
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def _succeeded(fetched: "Future[FetchedReply]") -> bool:
    return fetched.done() and not fetched.cancelled() and fetched.exception() is None


def _aggregate_training(
    result_file: Path, spec: TaskSpec, replies: Sequence[FetchedReply], parent: Tensors
) -> Outcome:
    adapters = [response.adapter for response in replies if response.adapter is not None]
    with result_file.open("wb") as file:
        write_mean(adapters, spec, parent, file)
    site_replies = [response.reply for response in replies]
    return Outcome(
        records=sum(reply.records for reply in site_replies),
        records_too_long=sum(reply.records_too_long for reply in site_replies),
        trained_tokens=sum(reply.trained_tokens for reply in site_replies),
        devices=Counter(reply.device for reply in site_replies if reply.device is not None),
        losses_nats={
            "first": _mean_loss_nats([reply.first_loss_nats for reply in site_replies]),
            "last": _mean_loss_nats([reply.last_loss_nats for reply in site_replies]),
        },
    )


def _mean_loss_nats(site_losses: Sequence[float | None]) -> float | None:
    """Return the mean loss, or None if any site's loss is withheld or not finite."""
    losses = [loss for loss in site_losses if loss is not None]
    return finite_or_none(float(np.mean(losses))) if len(losses) == len(site_losses) else None


def _aggregate_losses(spec: TaskSpec, replies: Sequence[FetchedReply]) -> Outcome:
    names = sorted(replies[0].sums)
    totals = {name: StratumSums.total([response.sums[name] for response in replies]) for name in names}
    min_records = spec.data.min_stratum_records
    return Outcome(
        records=totals[PARENT].records,
        strata=totals[PARENT].count_strata(min_records),
        losses_nats={name: finite_or_none(total.loss_nats(min_records)) for name, total in totals.items()},
    )
