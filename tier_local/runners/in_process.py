"""Running inner jobs in the calling process, one site after the other, without NVFlare.

`run_in_process` serves a network's `simulator` environment, and `InProcessNetwork` serves `collegium
simulate`. The server's and the sites' code is the same as in a deployed network, so the results are the same.
"""

import shutil
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import BinaryIO, Literal

from contracts.adapter.manifest import Buffer, Tensors
from contracts.api.status import SiteHeartbeat
from contracts.errors import ProtocolError
from contracts.sanitize import sanitize_excerpt
from contracts.task import TaskSpec
from contracts.task.parent import Parent
from contracts.task.recipe import Recipe
from contracts.traffic import Traffic
from tier_local.errors import DeadlineExceededError, InnerRoundError
from tier_local.files import mmap_chunks, mmap_copy
from tier_local.messages import (
    JOB_KIND_LABELS,
    PARENT,
    RESULT_FILE,
    Assignment,
    DryRunFailure,
    FileReference,
    JobFile,
    JobKind,
    Meta,
    Outcome,
    SiteFile,
    decode_failure,
    decode_refusal_rule,
    encode_assignment,
    is_failure,
    update_heartbeat,
)
from tier_local.network import Network, Site
from tier_local.report import PROGRESS_FILE, Loss, Progress, Stage
from tier_local.runners.request import JobRequest
from tier_local.server.replies import FetchedReply, fetch_reply
from tier_local.server.workflow import SiteRequest, run_workflow
from tier_local.site.cache import SiteCache
from tier_local.site.trainer import handle_assignment

_WORK_FOLDER = ".simulator"
"""Subfolder of a job's output folder. The name is fixed, so that a job removes what a killed one left."""
_CHECKPOINTS_FOLDER = ".checkpoints"
"""Subfolder of a job's output folder, for sites without a state folder. Removed once training succeeds."""


def run_in_process(request: JobRequest) -> tuple[Outcome, memoryview | None]:
    """Run a job's server and sites in this process, each site under its policy if it has one.

    The sites share one copy of the base model. Their total progress is written to `request.out_folder`.

    Returns:
        The job's outcome, which may report a failure, and the averaged adapter's file if there is one.

    Raises:
        DeadlineExceededError: The deadline passed. It is checked between steps.
    """
    network, spec = request.network, TaskSpec.parse(request.spec)
    job = request.describe()
    work, monitor = request.out_folder / _WORK_FOLDER, _JobMonitor(request)
    work.mkdir(mode=0o700, exist_ok=True)
    files = {site.name: _build_site_file(network, site, work) for site in network.sites}
    sites, adapter = _LocalSites(job, spec, files, work, SiteCache(), monitor.update), None
    try:
        outcome = sites.run(request.adapters.__getitem__)
        if job.kind == "train" and not job.is_dry_run:
            adapter = mmap_copy(work / RESULT_FILE)
            shutil.rmtree(request.out_folder / _CHECKPOINTS_FOLDER, ignore_errors=True)
        monitor.finish()
    except _Cancelled as cancelled:
        raise DeadlineExceededError(str(cancelled)) from None
    except (InnerRoundError, ProtocolError) as error:
        outcome = Outcome.from_error(error)
    finally:
        shutil.rmtree(work, ignore_errors=True)
    return outcome.model_copy(update={"heartbeats": tuple(sites.heartbeats.values())}), adapter


@dataclass(frozen=True)
class InProcessNetwork:
    """A network whose sites run in this process, without policies.

    Its methods raise `InnerRoundError` if a site fails, for example on an invalid record.

    Attributes:
        spec: The task.
        data_folders: Each site's folder with `train.jsonl` and `heldout.jsonl`, by site name.
        model_cache: The folder of cached base models.
        threads: CPU threads for PyTorch.
        cache: Holds the loaded model. Networks can share one.
        progress: Called with the kind of job, and the numbers of finished and of all steps or records.
        traffic: The bytes between the server and its sites in all jobs so far, by kind of job.
    """

    spec: TaskSpec
    data_folders: Mapping[str, Path]
    model_cache: Path
    threads: int
    cache: SiteCache
    progress: Callable[[JobKind, int, int], None] = lambda *_: None
    traffic: dict[JobKind, Traffic] = field(default_factory=lambda: dict.fromkeys(JOB_KIND_LABELS, Traffic()))

    def train(self, parent: Parent, round_number: int) -> Tensors:
        """Train from the `parent` adapter at the simulated hospitals for one round; return their average."""
        with tempfile.TemporaryDirectory() as folder:
            self._run("train", parent, {}, {}, round_number, Path(folder))
            return self.spec.manifest.decode(mmap_copy(Path(folder, RESULT_FILE)))

    def evaluate(
        self,
        parent: Parent,
        candidates: Mapping[str, Tensors | Recipe],
        proposals: Mapping[str, Buffer] | None = None,
    ) -> Mapping[str, Loss]:
        """Evaluate the parent and the candidate adapters on the simulated hospitals' held-out records.

        Args:
            parent: The adapter that the round started from.
            candidates: By name, adapters or recipes from which the hospitals compute adapters.
            proposals: The proposal files that the recipes use, by digest.

        Returns:
            The loss in nats, under "parent" and under each candidate's name.
        """
        recipes = {name: each for name, each in candidates.items() if isinstance(each, Recipe)}
        files = dict(proposals or {})
        for name, each in candidates.items():
            if not isinstance(each, Recipe):
                files[name] = mmap_chunks(self.spec.manifest.iter_chunks(each))
        with tempfile.TemporaryDirectory() as folder:
            return self._run("evaluate", parent, files, recipes, 1, Path(folder)).losses_nats

    def _run(
        self,
        kind: JobKind,
        parent: Parent,
        inputs: Mapping[str, Buffer],
        recipes: dict[str, Recipe],
        round_number: int,
        work: Path,
    ) -> Outcome:
        adapters = {**inputs, PARENT: parent.data}
        job = JobFile(
            kind=kind,
            parent_digest=parent.digest,
            round_number=round_number,
            sites=tuple(self.data_folders),
            min_sites=len(self.data_folders),
            reply_deadline_unix_s=None,
            adapters=tuple(adapters),
            recipes=recipes,
        )
        files = {
            name: SiteFile(
                site=name,
                data_folder=folder,
                model_cache=self.model_cache,
                threads=self.threads,
                progress_file=work / PROGRESS_FILE,
                is_simulated=True,
            )
            for name, folder in self.data_folders.items()
        }
        total = _TotalProgress(len(files))

        def on_progress(site: str, progress: Progress) -> None:
            now = total.add(site, progress)
            self.progress(kind, now.done, now.total)

        outcome = _LocalSites(job, self.spec, files, work, self.cache, on_progress).run(adapters.__getitem__)
        self.traffic[kind] += outcome.traffic
        return outcome


def _build_site_file(network: Network, site: Site, work: Path) -> SiteFile:
    # `Network` requires both in this environment.
    assert site.data_folder is not None
    assert network.model_cache is not None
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
        policy_file=site.policy_file,
        state_folder=site.state_folder,
        checkpoint_folder=work.with_name(_CHECKPOINTS_FOLDER) / site.name,
    )


@dataclass(frozen=True)
class _LocalSites:
    """The sites of one job. Takes the place of NVFlare's controller, and delivers assignments by a call."""

    job: JobFile
    spec: TaskSpec
    files: Mapping[str, SiteFile]
    work: Path
    cache: SiteCache
    on_progress: Callable[[str, Progress], None]
    heartbeats: dict[str, SiteHeartbeat] = field(default_factory=dict)

    def run(self, load_file: Callable[[str], Buffer]) -> Outcome:
        """Run the job, leaving a trained adapter in the work folder. Raises `InnerRoundError`."""
        if self.job.is_dry_run:
            return Outcome(dry_run_failures=tuple(self._dry_run()))
        return run_workflow(self.job, self.spec, load_file, self._send, self.work / RESULT_FILE)

    def _dry_run(self) -> Iterator[DryRunFailure]:
        for kind in JOB_KIND_LABELS:
            assignment = Assignment.from_job(self.job, self.spec).model_copy(update={"kind": kind})
            for site in self.job.sites:
                meta = self._precheck(site, assignment)
                if (failure := decode_failure(meta)) is not None:
                    message, rule = sanitize_excerpt(failure[1]), decode_refusal_rule(meta)
                    yield DryRunFailure(site=site, kind=kind, message=message, rule=rule)

    def _send(self, request: SiteRequest) -> dict[str, FetchedReply]:
        replies: dict[str, FetchedReply] = {}
        if request.needs_precheck:
            # Ask all sites before the first request, so that none spends its budget on a job that fails.
            metas = {site: self._precheck(site, request.assignment) for site in request.sites}
            replies = {site: FetchedReply(meta) for site, meta in metas.items() if is_failure(meta)}
        with closing(_LocalTransport()) as transport:
            assignment = request.publish(transport, self.spec.manifest, self.work)
            for site in sorted(set(request.sites) - replies.keys()):
                if sum(is_failure(reply.meta) for reply in replies.values()) > request.spare_sites:
                    break
                meta = self._deliver(site, assignment, transport)
                request.meter.add(Traffic(sent_bytes=transport.pop_copied_bytes()))
                replies[site] = fetch_reply(
                    meta, self.job, self.spec, self.work, transport, request.reply_kind
                )
                request.meter.add(Traffic(received_bytes=transport.pop_copied_bytes()))
        return replies

    def _precheck(self, site: str, assignment: Assignment) -> Meta:
        return self._deliver(site, assignment.model_copy(update={"is_precheck": True}), _LocalTransport())

    def _deliver(self, site: str, assignment: Assignment, transport: "_LocalTransport") -> Meta:
        task, on_progress = encode_assignment(assignment), partial(self.on_progress, site)
        meta = handle_assignment(self.files[site], task, transport, self.cache, on_progress)
        self.heartbeats[site] = update_heartbeat(self.heartbeats.get(site), site, meta)
        return meta


class _TotalProgress:
    """Sum of the progress of sites that take turns."""

    def __init__(self, sites: int) -> None:
        self._sites = sites
        self._latest: dict[str, Progress] = {}

    def add(self, site: str, progress: Progress) -> Progress:
        """Record a site's progress and return the job's. A site that has not begun counts as average."""
        self._latest[site] = progress
        known = self._latest.values()
        total = sum(each.total for each in known) * self._sites // len(known)
        return progress.model_copy(update={"done": sum(each.done for each in known), "total": total})


class _Cancelled(BaseException):
    """The job's deadline passed. Not an `Exception`, which a site would turn into a reply and charge for."""


class _JobMonitor:
    """Writes a job's progress file, and cancels the job at its deadline."""

    def __init__(self, request: JobRequest) -> None:
        self._request, self._total = request, _TotalProgress(len(request.network.sites))
        unit: Literal["steps", "records"] = "steps" if request.kind == "train" else "records"
        self._write(Progress(stage=Stage.LOADING, done=0, total=1, unit=unit))

    def update(self, site: str, progress: Progress) -> None:
        try:
            self._request.check_deadline()
        except DeadlineExceededError as error:
            raise _Cancelled(str(error)) from None
        self._write(self._total.add(site, progress))

    def finish(self) -> None:
        self._write(self._last.model_copy(update={"stage": Stage.DONE, "done": self._last.total}))

    def _write(self, progress: Progress) -> None:
        self._last = progress
        progress.write(self._request.out_folder / PROGRESS_FILE)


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
