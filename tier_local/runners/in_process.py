"""Running inner jobs on this machine, without NVFlare.

The server's code runs in the calling process, and by default so does the sites'. Both are the same as in a
deployed network, so the results are the same.
"""

import logging
import shutil
import tempfile
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import BinaryIO, Literal, Protocol, TypeVar

from contracts.adapter.manifest import Buffer
from contracts.errors import ProtocolError
from contracts.job import Job, JobKind
from tier_local.common.errors import DeadlineExceededError, InnerRoundError, check_deadline
from tier_local.common.files import mmap_copy
from tier_local.common.network import Network, Site
from tier_local.common.report import PROGRESS_FILE, JobStage, Progress
from tier_local.messages import (
    Failure,
    FileReference,
    Meta,
    Precheck,
    Reply,
    Request,
    decode_heartbeat,
    decode_reply,
    encode_request,
)
from tier_local.server.outcome import RESULT_FILE, Heartbeats, Outcome
from tier_local.server.participants import OutgoingRequest
from tier_local.server.replies import ReplyReader
from tier_local.server.workflow import run_workflow
from tier_local.site.cache import SiteCache
from tier_local.site.handlers import handle_request
from tier_local.site.settings import SITE_LOG_FILE, SiteFile
from tier_local.site.simulated import (
    add_default_policy,
)

_WORK_FOLDER = ".simulator"
"""Subfolder of a job's output folder. The name is fixed, so that a job removes what a killed one left."""
_HOSPITALS_FOLDER = ".hospitals"
"""Subfolder of a job's output folder, for sites that name no policy. Removed once the job succeeds."""
_log = logging.getLogger(__name__)

T = TypeVar("T")
OnProgress = Callable[[str, JobKind, int, int], None]


class Cancelled(BaseException):
    """The job's deadline passed. Not an `Exception`, which a site would turn into a reply and charge for."""


@dataclass(frozen=True)
class SiteCall:
    """A request to one site, with all that another process needs to serve it.

    Attributes:
        site: The site's settings.
        message: The encoded request.
        folder: Holds the files that the server and the sites publish.
        deadline_unix_s: The job's deadline.
    """

    site: SiteFile
    message: Meta
    folder: Path
    deadline_unix_s: float

    def serve(self, cache: SiteCache, on_progress: Callable[[Progress], None]) -> Meta:
        """Run the site's code. Raises `Cancelled` between two steps if the deadline has passed."""

        def report(progress: Progress) -> None:
            try:
                check_deadline(self.deadline_unix_s)
            except DeadlineExceededError as error:
                raise Cancelled(str(error)) from None
            on_progress(progress)

        return handle_request(self.site, self.message, _FolderTransport(self.folder), cache, report)


class SiteHost(Protocol):
    """The processes in which simulated sites work."""

    def reserve(self, sites: Iterable[SiteFile]) -> AbstractContextManager[None]:
        """Return a context in which no other job uses these sites' processes."""

    def serve(
        self, calls: Sequence[SiteCall], on_progress: Callable[[str, Progress], None]
    ) -> Iterator[Meta]:
        """Yield the response to each call, in order. `on_progress` also gets the site's name."""

    def close(self) -> None:
        """Free the model and the tokenized records."""


class _SerialHost:
    """`SiteHost` whose sites take turns on one loaded model. Not thread-safe."""

    def __init__(self) -> None:
        self._cache = SiteCache()

    def reserve(self, sites: Iterable[SiteFile]) -> AbstractContextManager[None]:
        return nullcontext()

    def serve(
        self, calls: Sequence[SiteCall], on_progress: Callable[[str, Progress], None]
    ) -> Iterator[Meta]:
        return (call.serve(self._cache, partial(on_progress, call.site.site)) for call in calls)

    def close(self) -> None:
        self._cache.close()


class InProcessRunner:
    """Runner whose sites keep the model loaded, also between jobs and networks. Close it to free that.

    Args:
        on_progress: Called with the network's name, the kind of job, and the numbers of finished and of all
            steps or records.
        host: Where the sites work. Default: in this process, one after the other.
        adds_noise: False makes the sites train a private task without noise, to show what the noise costs.
    """

    def __init__(
        self,
        on_progress: OnProgress = lambda *_: None,
        host: SiteHost | None = None,
        *,
        adds_noise: bool = True,
    ) -> None:
        self._adds_noise = adds_noise
        self._on_progress, self._host = on_progress, host or _SerialHost()

    def __call__(
        self, network: Network, job: Job, inputs: Mapping[str, Buffer], out: Path
    ) -> tuple[Outcome, memoryview | None]:
        """Run a job; return its outcome, which may report a failure, and any trained adapter's file.

        Raises:
            DeadlineExceededError: The deadline passed. It is checked between steps.
        """
        sites = _LocalSites(network, job, out, self._host, self._on_progress, adds_noise=self._adds_noise)
        adapter = None
        try:
            outcome, adapter = sites.run(inputs)
        except Cancelled as cancelled:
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
        self._host.close()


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
        self,
        network: Network,
        job: Job,
        out: Path,
        host: SiteHost,
        on_progress: OnProgress,
        *,
        adds_noise: bool,
    ) -> None:
        self.job, self.work, self.heartbeats = job, out / _WORK_FOLDER, Heartbeats()
        self._out, self._host, self._on_progress = out, host, partial(on_progress, network.name)
        self._latest: dict[str, Progress] = {}
        unit: Literal["steps", "records"] = "steps" if job.kind == "train" else "records"
        self._write_progress(Progress(stage=JobStage.LOADING, done=0, total=1, unit=unit))
        hospitals = [
            add_default_policy(network, site, job, out / _HOSPITALS_FOLDER) for site in network.sites
        ]
        self._files = {site.name: build_site_file(network, site, self.work) for site in hospitals}
        if not adds_noise:
            self._files = {name: each.without_noise() for name, each in self._files.items()}
        self._roster = network.build_roster(job.deadline_unix_s)

    def run(self, inputs: Mapping[str, Buffer]) -> tuple[Outcome, memoryview | None]:
        """Return the job's outcome and any trained adapter's file. Raises `InnerRoundError`."""
        job, result_file = self.job, self.work / RESULT_FILE
        self.work.mkdir(mode=0o700, exist_ok=True)
        try:
            with self._host.reserve(self._files.values()):
                outcome = run_workflow(job, self._roster, inputs, self._send, result_file)
            adapter = mmap_copy(result_file) if job.kind == "train" and not job.is_dry_run else None
        finally:
            shutil.rmtree(self.work, ignore_errors=True)
        self._write_progress(self._last.model_copy(update={"stage": JobStage.DONE, "done": self._last.total}))
        return outcome, adapter

    def _send(self, delivery: OutgoingRequest[T]) -> dict[str, T | Failure]:
        replies: dict[str, T | Failure] = {}
        with tempfile.TemporaryDirectory(dir=self.work) as folder:
            transport = _FolderTransport(Path(folder))
            if delivery.precheck is not None:
                checks = self._call(delivery.sites, delivery.precheck, transport.folder)
                replies = {site: each for site, each in checks if isinstance(each, Failure)}
            request = delivery.publish(transport, self.job.spec.manifest, self.work)
            sites = set(delivery.sites) - replies.keys()
            responses = self._call(sites, request, transport.folder)
            for _ in sites:
                failures = sum(isinstance(each, Failure) for each in replies.values())
                # As in a deployed network, a precheck offers the task to every site.
                if failures > delivery.spare_sites and not isinstance(request, Precheck):
                    break
                site, reply = next(responses)
                replies[site] = delivery.receive(ReplyReader(self.job, transport, self.work), reply)
        return replies

    def _call(self, sites: Collection[str], request: Request, folder: Path) -> Iterator[tuple[str, Reply]]:
        """Yield each site's name and reply, in name order. A serial host works lazily."""
        message, deadline_unix_s = encode_request(request), self.job.deadline_unix_s
        calls = [SiteCall(self._files[site], message, folder, deadline_unix_s) for site in sorted(sites)]
        for site, response in zip(sorted(sites), self._host.serve(calls, self._update_progress), strict=True):
            reply = decode_reply(response)
            self.heartbeats.record(decode_heartbeat(site, response), reply)
            yield site, reply

    def _update_progress(self, site: str, progress: Progress) -> None:
        self._latest[site] = progress
        known = self._latest.values()
        # A site that has not begun counts as average.
        total = sum(each.total for each in known) * len(self._files) // len(known)
        done = sum(each.done for each in known)
        self._write_progress(progress.model_copy(update={"done": done, "total": total}))

    def _write_progress(self, progress: Progress) -> None:
        self._last = progress
        progress.write(self._out / PROGRESS_FILE)
        self._on_progress(self.job.kind, progress.done, progress.total)


@dataclass
class _FolderTransport:
    """`FileTransport` between processes that share a folder."""

    folder: Path

    def publish(self, file: BinaryIO) -> FileReference:
        with file, tempfile.NamedTemporaryFile(dir=self.folder, delete=False) as copy:
            file.seek(0)
            shutil.copyfileobj(file, copy)
        return FileReference(owner_cell="local", reference=Path(copy.name).name)

    def fetch(self, reference: FileReference, into: BinaryIO, size_bytes: int) -> None:
        with (self.folder / reference.reference).open("rb") as file:
            shutil.copyfileobj(file, into)
        into.flush()
