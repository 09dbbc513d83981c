"""Running inner jobs in the calling process, one site after the other, without NVFlare.

The server's and the sites' code is the same as in a deployed network, so the results are the same.
"""

import shutil
import tempfile
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import BinaryIO

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.parent import Parent
from tier_local.files import mmap_copy
from tier_local.job.exchange import (
    PARENT,
    RESULT_FILE,
    FileReference,
    JobFile,
    JobKind,
    Outcome,
    SiteFile,
    encode_assignment,
)
from tier_local.job.site_replies import FetchedReply, fetch_reply
from tier_local.job.trainer import SiteCache, handle_assignment
from tier_local.job.workflow import SiteRequest, run_workflow
from tier_local.report import Loss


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
        progress: Called with the kind of job, and the numbers of finished and of all assignments.
    """

    spec: TaskSpec
    data_folders: Mapping[str, Path]
    model_cache: Path
    threads: int
    cache: SiteCache
    progress: Callable[[JobKind, int, int], None] = lambda *_: None

    def train(self, parent: Parent, round_number: int) -> Tensors:
        """Train from the `parent` adapter at the simulated hospitals for one round; return their average."""
        with tempfile.TemporaryDirectory() as folder:
            self._run("train", parent, {}, round_number, Path(folder))
            return self.spec.manifest.decode(mmap_copy(Path(folder, RESULT_FILE)))

    def evaluate(self, parent: Parent, candidates: Mapping[str, Tensors]) -> Mapping[str, Loss]:
        """Evaluate the parent and the candidate adapters on the simulated hospitals' held-out records.

        Returns:
            The loss in nats, under "parent" and under each candidate's name.
        """
        with tempfile.TemporaryDirectory() as folder:
            return self._run("evaluate", parent, candidates, 1, Path(folder)).losses_nats

    def _run(
        self, kind: JobKind, parent: Parent, candidates: Mapping[str, Tensors], round_number: int, work: Path
    ) -> Outcome:
        adapters = {**candidates, PARENT: parent.adapter}
        job = JobFile(
            kind=kind,
            spec_file="",
            parent_digest=parent.digest,
            round_number=round_number,
            sites=tuple(self.data_folders),
            min_sites=len(self.data_folders),
            reply_deadline_unix_s=None,
            adapters=dict.fromkeys(adapters, ()),
        )
        send = partial(self._send, job, work)
        return run_workflow(job, self.spec, adapters.__getitem__, send, work / RESULT_FILE)

    def _send(self, job: JobFile, work: Path, request: SiteRequest) -> dict[str, FetchedReply]:
        inner_rounds = self.spec.training.inner_rounds if job.kind == "train" else 1
        done, total = (request.assignment.inner_round - 1) * len(job.sites), inner_rounds * len(job.sites)
        replies: dict[str, FetchedReply] = {}
        self.progress(job.kind, done, total)
        with closing(_LocalTransport()) as transport:
            task = encode_assignment(request.publish(transport, self.spec.manifest, work))
            for name in request.sites:
                site = SiteFile(
                    site=name,
                    data_folder=self.data_folders[name],
                    model_cache=self.model_cache,
                    threads=self.threads,
                    progress_file=work / "progress.json",
                    process_file=work / "process",
                    is_simulated=True,
                )
                meta = handle_assignment(site, task, transport, self.cache)
                replies[name] = fetch_reply(meta, job, self.spec, work, transport)
                self.progress(job.kind, done + len(replies), total)
        return replies


class _LocalTransport:
    """`FileTransport` within one process."""

    def __init__(self) -> None:
        self._files: list[BinaryIO] = []

    def publish(self, file: BinaryIO) -> FileReference:
        self._files.append(file)
        return FileReference(owner_cell="local", reference=str(len(self._files) - 1))

    def fetch(self, reference: FileReference, into: BinaryIO, size_bytes: int) -> None:
        file = self._files[int(reference.reference)]
        file.seek(0)
        shutil.copyfileobj(file, into)
        into.flush()

    def close(self) -> None:
        for file in self._files:
            file.close()
