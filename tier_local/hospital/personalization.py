"""The end of a task at a hospital: fine-tune the shared model, and compare it with training alone.

The code that serves a network's requests is in a lower layer, and cannot import this.
"""

import math
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import numpy as np

from collegium.common.system.files import locked_folder, sync_folder
from contracts.adapter.manifest import Tensors
from contracts.digests import digest_chunks, file_digest
from contracts.task import TaskSpec
from contracts.task.compatibility import Feature
from contracts.task.label_shares import LABEL_SHARES
from contracts.task.parent import Parent
from contracts.task.training import BUILTIN_TRAINER
from tier_local.common.devices import describe_device
from tier_local.common.files import mmap_chunks
from tier_local.learning.evaluation.calibration import fit_calibration
from tier_local.learning.evaluation.evaluator import Evaluator
from tier_local.learning.evaluation.results import ALONE, BASE, LOSS, PERSONALIZED, SHARED, Evaluation
from tier_local.learning.kinds.base import AnyKind
from tier_local.learning.run import Run
from tier_local.learning.run_file import Owner
from tier_local.learning.training.initial_adapter import LORA_A
from tier_local.learning.training.label_offsets import compute_offsets
from tier_local.learning.training.label_prior import compute_shares, fit_offsets, remove_offsets
from tier_local.learning.training.local import LocalTrainer, SiteExamples
from tier_local.site.gpu_queue import GpuLease
from tier_local.site.idle import evict_idle_models, return_freed_memory
from tier_local.site.model import load_task_kind
from tier_local.site.permit import LocalWork, SitePolicy
from tier_local.site.policy.resources import (
    limit_to_free_memory,
    restore_memory_limit,
    select_permitted_device,
)
from tier_local.site.records import Selection
from tier_local.site.settings import SiteFile

_NUM_GENERATED = 32
_MIN_LOG_LIKELIHOOD_RATIO = math.log(10 / 0.05)
"""For a level of 5%, and the ten checkpoints among which the same patients have chosen."""


@dataclass(frozen=True)
class FinishedTask:
    """A task and its shared model.

    Attributes:
        spec: The task.
        shared: The consortium's final model.
        rounds: The rounds that the task planned. Training alone takes the hospital's steps of all of them.
        initial: The initial adapter. None recomputes it.
        columns: The column for each role, by which the resulting run reads new data.
        relaxed_rules: The default rules that did not apply in a simulation.
        omits_noise: Whether that simulation trained a private task without its noise.
    """

    spec: TaskSpec
    shared: Parent
    rounds: int
    initial: Tensors | None = None
    columns: Mapping[str, str] = field(default_factory=dict)
    relaxed_rules: Sequence[str] = ()
    omits_noise: bool = False


def personalize(
    site: SiteFile,
    task: FinishedTask,
    folder: Path,
    progress: Callable[[str, int, int], None],
    *,
    intervals: bool = True,
) -> Evaluation:
    """Train a hospital's own models, and compare `alone`, `shared` and `personalized` on its test patients.

    All three use the hospital's label offsets. With two labels, they are also recalibrated to its held-out
    records. The run's default is `shared`, unless those records show that `personalized` is better.
    Nothing is sent, and no budget is spent.

    Args:
        site: The hospital's settings.
        task: The task, which the hospital's policy must approve.
        folder: Becomes a `Run` with the models and their comparison. A failure keeps an earlier one.
        progress: Called with `(stage, done, total)`.
        intervals: Whether the comparison has confidence intervals.

    Raises:
        PolicyRefusalError: The policy forbids the task, the site is paused, or a patient withdraws meanwhile.
        InvalidInputError: One of the data set's three parts has no usable record.
    """
    spec = task.spec

    def report(stage: str, done: int, total: int) -> None:
        permit.check()
        progress(stage, done, total)

    with restore_memory_limit(), closing(GpuLease()) as lease:
        permit = SitePolicy(site).admit(LocalWork("personalize", spec, model_digest=task.shared.digest))
        kind = load_task_kind(site, spec)
        records = permit.records(kind)
        evict_idle_models(site.state_folder)
        limits = permit.read_policy().resources
        lease.acquire(
            site.state_folder, site.local_device, limits, permit.check, lambda text: progress(text, 0, 1)
        )
        device = select_permitted_device(site.local_device, limits)
        initial = task.initial or _recompute_start(kind, spec, task.shared.adapter)
        trainer = LocalTrainer(kind, spec, site.build_compute_options(device))
        limit_to_free_memory()
        own = SiteExamples(records.training.examples, records.heldout.examples)
        shared, stage = task.shared.adapter, f"training on {describe_device(device)}"
        max_steps = permit.read_policy().work.max_steps_per_round
        alone = trainer.train(initial, [own], task.rounds, partial(report, f"{ALONE}: {stage}"), max_steps)
        tuned = trainer.fine_tune(
            shared, alone, own, task.rounds, partial(report, f"{PERSONALIZED}: {stage}")
        )
        adapters = {ALONE: alone, SHARED: shared, PERSONALIZED: tuned}
        offsets = compute_offsets(kind, records.training.examples)
        if spec.training.averages_label_shares:
            # Not the ratio of the frequencies, of which the inputs may already explain a part.
            own_outputs = kind.infer(
                trainer.model, shared, records.training, 0, partial(report, f"{SHARED}: {stage}")
            )
            strata = [each.stratum for each in records.training.examples]
            shares = compute_shares(
                np.bincount(strata, minlength=len(shared[LABEL_SHARES])).astype(np.float64)
            )
            offsets = fit_offsets(np.asarray(own_outputs.outputs, np.float64), shares)
            # The hospital's own models need none, but all three get the same.
            adapters |= {name: remove_offsets(adapters[name], offsets) for name in (ALONE, PERSONALIZED)}
        owner = Owner(name=site.site, label_offsets=None if offsets is None else offsets.tolist())
        start, fitted = owner.calibration, {}
        if start and len(spec.data.labels or ()) == 2:
            for name, tensors in adapters.items():
                step = partial(report, f"{name}: recalibrating")
                if found := fit_calibration(kind, trainer.model, tensors, records.heldout, start, step):
                    fitted[name] = found
        calibrations = dict.fromkeys([BASE, *adapters], start) | fitted if start else None
        evaluator = partial(
            Evaluator, spec, kind, calibrations=calibrations, model=trainer.model, on_progress=report
        )
        rivals = {name: adapters[name] for name in (SHARED, PERSONALIZED)}
        if _is_better(evaluator(records.heldout.records).evaluate(rivals, SHARED), PERSONALIZED):
            owner = owner.model_copy(update={"default_adapter": PERSONALIZED})
        comparison = evaluator(records.test.records, intervals=intervals).evaluate(
            adapters, ALONE, num_generated=_NUM_GENERATED
        )
        del trainer, evaluator
        return_freed_memory()
    with _replace_folder(folder) as new:
        run = Run.create(
            new,
            spec,
            model_cache=site.model_cache,
            columns=task.columns,
            relaxed_rules=task.relaxed_rules,
            owner=owner,
            omits_noise=task.omits_noise,
        )
        for name, tensors in adapters.items():
            run.add_adapter(
                name,
                task.shared.data if name == SHARED else mmap_chunks(spec.manifest.iter_chunks(tensors), new),
            )
            run.set_recalibration(name, fitted.get(name))
        details = {
            "too_long": records.test.too_long,
            "notes": (*run.warnings, _describe_default(owner), *_list_caveats(spec, initial, records)),
            "relaxed_rules": run.relaxed_rules,
            "adapter_digests": {name: file_digest(file) for name, file in run.adapters.items()},
        }
        run.add_comparison(comparison := comparison.model_copy(update=details))
        permit.log_use(records)
    return comparison


def _is_better(evaluation: Evaluation, name: str) -> bool:
    """Return whether a model's loss is below the reference's beyond chance.

    The interval alone would trust a few patients without an event, who all favor the lower risk. So the
    patients must also be much likelier under the model, as in universal inference (arXiv:1912.11436).
    """
    difference = evaluation.models[name][LOSS].difference
    if difference is None or difference.high is None or not difference.high < 0:
        return False
    return -difference.value * (evaluation.patients or evaluation.records) > _MIN_LOG_LIKELIHOOD_RATIO


def _describe_default(owner: Owner) -> str:
    evidence = "no gain" if owner.default_adapter == SHARED else "a gain"
    return (
        f"the default model is {owner.default_adapter}: the held-out patients show {evidence} "
        "beyond chance from personalizing"
    )


def _recompute_start(kind: AnyKind, spec: TaskSpec, shared: Tensors) -> Tensors:
    """Take a frozen A from the shared model. It was fitted, and a random one would weaken `alone`."""
    fitted = (
        {name: shared[name] for name in shared if name.endswith(LORA_A)}
        if spec.features[Feature.FREEZE_A]
        else {}
    )
    return {**kind.create_initial_adapter(spec), **fitted}


def _list_caveats(spec: TaskSpec, initial: Tensors, records: Selection) -> Iterator[str]:
    trained, tested = ({each.stratum for each in part.examples} for part in (records.training, records.test))
    if (labels := spec.data.labels) and (untested := trained - tested):
        more = f" or {len(untested) - 1} more of your labels" if len(untested) > 1 else ""
        yield (
            f"no test record has the label {labels[min(untested)]!r}{more}, "
            "so the comparison favors models that overlook such patients"
        )
    if digest_chunks(spec.manifest.iter_chunks(initial)) != spec.initial_adapter_digest:
        yield f"{ALONE} started from a new initial adapter, because this machine cannot recompute the task's"
    if spec.training.trainer != BUILTIN_TRAINER:
        yield f"{ALONE} and {PERSONALIZED} used the built-in trainer, not {spec.training.trainer}"
    if spec.has_noisy_updates:
        yield f"{ALONE} and {PERSONALIZED} were trained without noise, so no ε covers them"


@contextmanager
def _replace_folder(folder: Path) -> Iterator[Path]:
    """Yield an empty folder that takes the place of `folder`, so that nobody reads a mix of two results."""
    folder.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    scratch = folder.with_name(".partial")
    with locked_folder(folder.parent):
        # A killed process may have left it.
        shutil.rmtree(scratch, ignore_errors=True)
        try:
            (new := scratch / "new").mkdir(mode=0o700, parents=True)
            yield new
            if folder.exists():
                folder.rename(scratch / "old")
            new.rename(folder)
            sync_folder(folder.parent)
        finally:
            shutil.rmtree(scratch, ignore_errors=True)
