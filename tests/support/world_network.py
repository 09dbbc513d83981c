"""The hospitals of a `LocalWorld` as a network in this process, under the default policy."""

from collections.abc import Iterable, Mapping
from typing import Any

from contracts.adapter.manifest import Buffer, Tensors
from contracts.digests import sha256_digest
from contracts.job import Job
from contracts.task import TaskSpec
from contracts.task.parent import read_parent
from contracts.task.recipe import Recipe
from tests.support.local_world import LocalWorld
from tier_local.common.network import Network, Site
from tier_local.runners.commands import JobResult, run_job
from tier_local.runners.in_process import InProcessRunner


class WorldNetwork:
    """Runs jobs from the task's initial adapter, and keeps the model between them."""

    def __init__(self, world: LocalWorld, spec: TaskSpec, hospitals: int = 2) -> None:
        sites = tuple(
            Site(name=f"hospital-{at}", data_folder=world.hospital(at)) for at in range(1, hospitals + 1)
        )
        self._network = Network(name="aurora", sites=sites, model_cache=world.model_cache)
        self._folder, self._spec, self.runner = world.folder, spec, InProcessRunner()
        self.parent = read_parent(spec, spec.initial_adapter_digest, world.initial_adapter_file.read_bytes())

    def train(self, round_number: int) -> Tensors:
        return self._spec.manifest.decode(self._run(kind="train", round_number=round_number).adapter)

    def evaluate(self, candidates: Mapping[str, Tensors | Recipe], proposals: Iterable[Buffer] = ()) -> Any:
        for proposal in proposals:
            self._store(proposal)
        named = {
            name: each if isinstance(each, Recipe) else self._store(self._spec.manifest.encode(each))
            for name, each in candidates.items()
        }
        return self._run(kind="evaluate", candidates=named).outcome.losses_nats

    def _store(self, data: Buffer) -> str:
        (self._folder / (digest := sha256_digest(data))).write_bytes(data)
        return digest

    def _run(self, **fields: Any) -> JobResult:
        job = Job(spec=self._spec, parent_digest=self._store(self.parent.data), **fields)
        files = {digest: self._folder / digest for digest in job.input_digests}
        return run_job(self._network, job, files, self._folder / "in-process", self.runner)
