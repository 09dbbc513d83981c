"""Running inner jobs in the calling process, one site after the other, without NVFlare.

The server's and the sites' code is the same as in a deployed network, so the results are the same.
"""

import logging
import shutil
from collections.abc import Callable, Mapping
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import BinaryIO, Literal, TypeVar

from contracts.adapter.manifest import Buffer
from contracts.errors import ProtocolError
from contracts.job import Job, JobKind
from contracts.protocol.terms import MAX_ROUNDS
from contracts.traffic import Traffic
from tier_local.errors import DeadlineExceededError, InnerRoundError, check_deadline
from tier_local.files import mmap_copy
from tier_local.messages import (
    Failure,
    FileReference,
    Precheck,
    Reply,
    Request,
    decode_heartbeat,
    decode_reply,
    encode_request,
)
from tier_local.network import Network, Site
from tier_local.report import PROGRESS_FILE, Progress, Stage
from tier_local.server.outcome import RESULT_FILE, Heartbeats, Outcome
from tier_local.server.participants import Delivery
from tier_local.server.replies import ReplyReader
from tier_local.server.workflow import run_workflow
from tier_local.site.cache import SiteCache
from tier_local.site.handlers import handle_request
from tier_local.site.policy.approval import DEFAULT_USES
from tier_local.site.policy.schema import VALIDATION_USES
from tier_local.site.settings import SITE_LOG_FILE, SiteFile
from tier_local.site.simulated import (
    ApprovalOptions,
    create_simulated_hospital,
    find_opt_ins,
)

_WORK_FOLDER = ".simulator"
"""Subfolder of a job's output folder. The name is fixed, so that a job removes what a killed one left."""
_HOSPITALS_FOLDER = ".hospitals"
"""Subfolder of a job's output folder, for sites that name no policy. Removed once the job succeeds."""
_log = logging.getLogger(__name__)

T = TypeVar("T")
OnProgress = Callable[[JobKind, int, int], None]


class InProcessRunner:
    """Runner whose sites share one loaded model, also between jobs and networks. Close it to free that.

    Args:
        on_progress: Called with the kind of job, and the numbers of finished and of all steps or records.
    """

    def __init__(self, on_progress: OnProgress = lambda *_: None) -> None:
        self._on_progress, self._cache = on_progress, SiteCache()

    def __call__(
        self, network: Network, job: Job, inputs: Mapping[str, Buffer], out: Path
    ) -> tuple[Outcome, memoryview | None]:
        """Run a job; return its outcome, which may report a failure, and any trained adapter's file.

        Raises:
            DeadlineExceededError: The deadline passed. It is checked between steps.
        """
        sites, adapter = _LocalSites(network, job, out, self._cache, self._on_progress), None
        try:
            outcome, adapter = sites.run(inputs)
        except _Cancelled as cancelled:
            raise DeadlineExceededError(str(cancelled)) from None
        except (InnerRoundError, ProtocolError) as error:
            outcome = Outcome.from_error(error)
        _show_local_logs(
            out / _HOSPITALS_FOLDER, has_failed=bool(outcome.failure or outcome.dry_run_failures)
        )
        if outcome.failure is None:
            shutil.rmtree(out / _HOSPITALS_FOLDER, ignore_errors=True)
        return sites.heartbeats.attach(outcome), adapter

    def close(self) -> None:
        """Free the model and the tokenized records."""
        self._cache.close()


def _add_default_policy(network: Network, site: Site, job: Job, out: Path) -> Site:
    """Give a site that names no policy the default one, with its consent to this job."""
    if site.policy_file is not None:
        return site
    assert site.data_folder is not None
    peers = [each.name for each in network.training_sites]
    opt_ins = {} if site.validates_only else find_opt_ins(job.spec, peers, job.destination)
    if opt_ins:
        _log.warning("%s has the default policy, except for: %s", site.name, ", ".join(opt_ins))
    # The hospital exists for this job only, whose caller hands it the records and the weights.
    uses = VALIDATION_USES if site.validates_only else DEFAULT_USES
    approval = ApprovalOptions(min(job.round_number, MAX_ROUNDS), uses, accepts_initial_adapter=True)
    return create_simulated_hospital(
        out / _HOSPITALS_FOLDER / site.name, site.name, site.data_folder, job.spec, opt_ins, approval
    )


def _show_local_logs(folder: Path, *, has_failed: bool) -> None:
    """Warn of what these hospitals tell only their own staff: causes of failure, and skipped records."""
    for file in sorted(folder.glob(f"*/state/{SITE_LOG_FILE}")):
        for line in dict.fromkeys(each.partition(" ")[2] for each in file.read_text().splitlines()):
            if has_failed or line.startswith("skipped"):
                _log.warning("%s: %s", file.parents[1].name, line)


def build_site_file(network: Network, site: Site, work: Path) -> SiteFile:
    """Return the settings of a simulated site that has a policy. `work` holds its temporary files."""
    # `Network` requires both in this environment.
    assert site.data_folder is not None
    assert network.model_cache is not None
    assert site.policy_file is not None
    assert site.state_folder is not None
    return SiteFile(
        site=site.name,
        data_folder=site.data_folder,
        model_cache=network.model_cache,
        threads=network.threads_per_site,
        device=network.device,
        attn_implementation=network.attn_implementation,
        progress_file=work / PROGRESS_FILE,
        recipient=f"the server of {network.name}",
        is_simulated=True,
        log_trainer_output=site.log_trainer_output,
        policy_file=site.policy_file,
        state_folder=site.state_folder,
    )


class _LocalSites:
    """The sites of one job. Takes the place of NVFlare's controller, and delivers messages by a call."""

    def __init__(
        self, network: Network, job: Job, out: Path, cache: SiteCache, on_progress: OnProgress
    ) -> None:
        self.job, self.work, self.heartbeats = job, out / _WORK_FOLDER, Heartbeats()
        self._out, self._cache, self._on_progress = out, cache, on_progress
        self._latest: dict[str, Progress] = {}
        unit: Literal["steps", "records"] = "steps" if job.kind == "train" else "records"
        self._write_progress(Progress(stage=Stage.LOADING, done=0, total=1, unit=unit))
        hospitals = [_add_default_policy(network, site, job, out) for site in network.sites]
        self._files = {site.name: build_site_file(network, site, self.work) for site in hospitals}
        self._roster = network.build_roster(job.deadline_unix_s)

    def run(self, inputs: Mapping[str, Buffer]) -> tuple[Outcome, memoryview | None]:
        """Return the job's outcome and any trained adapter's file. Raises `InnerRoundError`."""
        job, result_file = self.job, self.work / RESULT_FILE
        self.work.mkdir(mode=0o700, exist_ok=True)
        try:
            outcome = run_workflow(job, self._roster, inputs, self._send, result_file)
            adapter = mmap_copy(result_file) if job.kind == "train" and not job.is_dry_run else None
        finally:
            shutil.rmtree(self.work, ignore_errors=True)
        self._write_progress(self._last.model_copy(update={"stage": Stage.DONE, "done": self._last.total}))
        return outcome, adapter

    def _send(self, delivery: Delivery[T]) -> dict[str, T | Failure]:
        replies: dict[str, T | Failure] = {}
        with closing(_LocalTransport()) as transport:
            if delivery.precheck is not None:
                checks = {site: self._call(site, delivery.precheck, transport) for site in delivery.sites}
                replies = {site: each for site, each in checks.items() if isinstance(each, Failure)}
            request = delivery.publish(transport, self.job.spec.manifest, self.work)
            for site in sorted(set(delivery.sites) - replies.keys()):
                failures = sum(isinstance(each, Failure) for each in replies.values())
                # As in a deployed network, a precheck offers the task to every site.
                if failures > delivery.spare_sites and not isinstance(request, Precheck):
                    break
                reply = self._call(site, request, transport)
                delivery.meter.add(Traffic(sent_bytes=transport.pop_copied_bytes()))
                replies[site] = delivery.receive(ReplyReader(self.job, transport, self.work), reply)
                delivery.meter.add(Traffic(received_bytes=transport.pop_copied_bytes()))
        return replies

    def _call(self, site: str, request: Request, transport: "_LocalTransport") -> Reply:
        on_progress = partial(self._update_progress, site)
        meta = handle_request(self._files[site], encode_request(request), transport, self._cache, on_progress)
        reply = decode_reply(meta)
        self.heartbeats.record(decode_heartbeat(site, meta), reply)
        return reply

    def _update_progress(self, site: str, progress: Progress) -> None:
        """Write the job's progress file, or cancel the job at its deadline."""
        try:
            check_deadline(self.job.deadline_unix_s)
        except DeadlineExceededError as error:
            raise _Cancelled(str(error)) from None
        self._latest[site] = progress
        known = self._latest.values()
        # The sites take turns. One that has not begun counts as average.
        total = sum(each.total for each in known) * len(self._files) // len(known)
        done = sum(each.done for each in known)
        self._write_progress(progress.model_copy(update={"done": done, "total": total}))

    def _write_progress(self, progress: Progress) -> None:
        self._last = progress
        progress.write(self._out / PROGRESS_FILE)
        self._on_progress(self.job.kind, progress.done, progress.total)


class _Cancelled(BaseException):
    """The job's deadline passed. Not an `Exception`, which a site would turn into a reply and charge for."""


class _LocalTransport:
    """`FileTransport` within one process."""

    def __init__(self) -> None:
        self._files: list[BinaryIO] = []
        self._copied_bytes = 0

    def publish(self, file: BinaryIO) -> FileReference:
        self._files.append(file)
        return FileReference(owner_cell="local", reference=str(len(self._files) - 1))

    def fetch(self, reference: FileReference, into: BinaryIO, size_bytes: int) -> None:
        file = self._files[int(reference.reference)]
        file.seek(0)
        shutil.copyfileobj(file, into)
        into.flush()
        self._copied_bytes += file.tell()

    def pop_copied_bytes(self) -> int:
        """Return the bytes fetched since the last call."""
        copied_bytes, self._copied_bytes = self._copied_bytes, 0
        return copied_bytes

    def close(self) -> None:
        for file in self._files:
            file.close()
