"""Loading of a task's model at a site, in this process or in workers. Nothing here reads a record."""

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from contracts.adapter.manifest import Tensors
from contracts.job import JobKind
from contracts.task import TaskSpec
from contracts.task.training import BUILTIN_TRAINER
from tier_local.common.devices import may_use_gpu
from tier_local.common.report import JobStage, Progress
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.base import AnyKind
from tier_local.learning.models import model_cache
from tier_local.learning.plugins.store import find_kind_plugin
from tier_local.messages import Train
from tier_local.site.cache import SiteCache
from tier_local.site.idle import evict_idle_models, return_freed_memory
from tier_local.site.permit import Permit, TaskPermit
from tier_local.site.policy.resources import has_lost_gpus, limit_to_free_memory, select_permitted_device
from tier_local.site.settings import SiteFile
from tier_local.site.workers.agent import WorkerPlan
from tier_local.site.workers.group import WorkerGroup
from tier_local.site.workers.settings import WorkerSettings

if TYPE_CHECKING:
    import torch

    from tier_local.site.workers.remote_learner import AnyLearner

_SECONDS_BETWEEN_PROGRESS = 0.5


class ProgressReporter:
    """Progress callback that checks the permit, and rewrites the site's progress file at a limited rate."""

    def __init__(self, permit: TaskPermit, on_progress: Callable[[Progress], None]) -> None:
        trains = permit.request.job.kind == "train"
        self._permit, self._on_progress, self._next_s = permit, on_progress, 0.0
        self._stage = JobStage.TRAINING if trains else JobStage.EVALUATING
        self._unit: Literal["steps", "records"] = "steps" if trains else "records"
        self._loading = Progress(stage=JobStage.LOADING, done=0, total=1, unit=self._unit)
        if permit.request.inner_round.number == 1:
            self._loading.write(permit.site.progress_file)

    def __call__(self, done: int, total: int) -> None:
        """Report the finished steps or records. Raises `PolicyRefusalError` if the work must stop."""
        self._permit.check()
        if done < total and time.monotonic() < self._next_s:
            return
        self._next_s = time.monotonic() + _SECONDS_BETWEEN_PROGRESS
        progress = Progress(stage=self._stage, done=done, total=total, unit=self._unit)
        progress.write(self._permit.site.progress_file)
        self._on_progress(progress)

    def report_waiting(self) -> None:
        """Report a wait for the GPU or for workers. Raises `PolicyRefusalError` if the work must stop."""
        self._permit.check()
        # Another task's workers may have become idle since, and hold the allocation that these wait for.
        evict_idle_models(self._permit.site.state_folder)
        self._on_progress(self._loading)


@dataclass(frozen=True)
class SiteModel:
    """A task's model, ready to work.

    Attributes:
        kind: The task's kind.
        learner: None if a plugin's trainer does the work, which loads a model of its own.
        device: This process's device.
        workers: The processes that hold the model, unless this one does.
    """

    kind: AnyKind
    learner: "AnyLearner | None"
    device: "torch.device"
    workers: WorkerGroup | None

    def log_incidents(self, site: SiteFile) -> None:
        """Write the errors that the learner has caught, and any lack of memory, to the site's local log."""
        if self.learner is not None:
            site.log_skipped(self.learner.pop_errors())
            if (budget := self.learner.get_budget()).was_reduced:
                site.log_locally(f"memory ran out, so the token budget is now {budget.max_tokens}")


def load_model(permit: TaskPermit, cache: SiteCache, start: Tensors, progress: ProgressReporter) -> SiteModel:
    """Return the task's model within the policy's memory and GPU limits, from the cache if it is there.

    Args:
        permit: The permit of a training or evaluation request.
        cache: Keeps the model for the next request.
        start: An adapter of the task, which a newly loaded model must accept.
        progress: Reports the wait for the GPU and for workers.
    """
    site, spec, request, limits = permit.site, permit.spec, permit.request, permit.read_policy().resources
    cache.select_limits(limits)
    will_measure = isinstance(request, Train) and request.job.measures_labels(spec)
    cache.is_mid_round = will_measure or request.inner_round.number < request.inner_round.total
    evict_idle_models(site.state_folder)
    kind = cache.kind = cache.kind or load_task_kind(site, spec)
    plan = select_workers(site, spec, request.job.kind)
    if plan is None or plan.settings.slurm is None:
        # Slurm has a queue of its own.
        cache.gpu_lease.acquire(
            site.state_folder, site.device, limits, progress.report_waiting, site.log_locally
        )
    device = select_permitted_device(site.device if plan is None else "cpu", limits)
    needs_learner = request.job.kind != "train" or spec.training.trainer == BUILTIN_TRAINER
    if not needs_learner or (cache.workers is not None and not cache.workers.is_usable()):
        cache.drop_learner()
    if spec.training.trainer != BUILTIN_TRAINER:
        # A plugin's trainer loads its own model, and reference cycles keep the last vote's alive.
        return_freed_memory()
    limit_to_free_memory()
    if needs_learner and cache.learner is None:
        if plan is not None:
            site.log_locally(f"waiting for {plan.settings.world_size} workers to start")
            cache.workers = WorkerGroup(plan, limits, progress.report_waiting)
        # The hospital's own staff should see an error at once, but a server must not (ADR 0069).
        cache.learner = _create_learner(
            site,
            kind,
            spec,
            device,
            cache.workers,
            progress.report_waiting,
            catches_errors=isinstance(permit, Permit),
        )
        # Raises if the manifest does not fit the model, while the cause can still be reported.
        cache.learner.with_adapter(start)
        # Recompute the limit now that the model file is mapped.
        limit_to_free_memory()
    if cache.learner is not None and spec.privacy is not None and request.inner_round.number == 1:
        # Once records are open, a private job hides every error, even one that hits them all.
        cache.learner.run_self_test(start, with_gradient=request.job.kind == "train")
    return SiteModel(kind, cache.learner, device, cache.workers)


def _create_learner(
    site: SiteFile,
    kind: AnyKind,
    spec: TaskSpec,
    device: "torch.device",
    workers: WorkerGroup | None,
    wait: Callable[[], None],
    *,
    catches_errors: bool,
) -> "AnyLearner":
    """Load a task's model on a device, or in running workers while calling `wait`, which may raise."""
    from tier_local.learning.training.learner import Learner
    from tier_local.site.workers.remote_learner import RemoteLearner

    compute = site.build_compute_options(device)
    if workers is None:
        return Learner(kind, spec, compute, catches_errors=catches_errors)
    strategy = (site.workers or WorkerSettings()).strategy
    return RemoteLearner(
        workers, kind.model_folder, spec, strategy, compute, wait, catches_errors=catches_errors
    )


def load_task_kind(site: SiteFile, spec: TaskSpec) -> AnyKind:
    """Verify the base model's files, and return the task's kind.

    Raises:
        ModelNotFoundError: The base model is not in the cache.
        InvalidInputError: The task does not fit the base model.
    """
    folder = model_cache.find(spec.base_model, site.model_cache)
    # Imported late, so that refusals do not wait for torch. The learner comes first, because `job_process`
    # may be importing it in another thread, and any other route into transformers would find it half
    # initialized.
    import tier_local.learning.training.learner  # noqa: F401

    plugin = find_kind_plugin(spec, site.model_cache)
    kind = load_kind(spec.data, folder, plugin, show_plugin_messages=site.log_trainer_output)
    # The author may have skipped this. Beyond its context, a model with dynamic RoPE remembers the lengths of
    # earlier records, so one patient would change the others' results.
    kind.require_fits(spec)
    return kind


def select_workers(site: SiteFile, spec: TaskSpec, job_kind: JobKind) -> WorkerPlan | None:
    """Return the workers for a job, or None to work in this process. Refuses if they cannot do it."""
    if site.workers is not None:
        site.workers.check_task(spec, is_training=job_kind == "train")
    elif has_lost_gpus() and may_use_gpu(site.device) and spec.training.trainer == BUILTIN_TRAINER:
        site = site.model_copy(update={"workers": WorkerSettings()})
    return site.worker_plan
