"""The doctor's trial round: a job's own code, on the records that need the most memory. Nothing is kept."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from contracts.adapter.manifest import Tensors
from contracts.job import PARENT
from contracts.task import TaskSpec
from contracts.task.training import BUILTIN_TRAINER, StepRange
from tier_local.common.devices import describe_device
from tier_local.learning.plugins.store import find_plugin
from tier_local.learning.training.token_budget import EVALUATION_SCALE, TokenBudget
from tier_local.privacy.noise import Patients
from tier_local.site.cache import SiteCache
from tier_local.site.forecast import format_bytes
from tier_local.site.model import ProgressReporter, SiteModel, load_model
from tier_local.site.permit import LocalPermit, PermittedRecords
from tier_local.site.records import Selection, SiteDataset
from tier_local.site.trainer import Trainer
from tier_local.site.votes import sum_losses
from tier_local.site.weights import recompute_initial_adapter

_STEPS = 2
"""The optimizer's state exists only from the second step on."""
_PLUGIN_RECORDS = 256
"""A plugin's trainer makes its own batches, and may split its records or drop an incomplete batch."""


@dataclass(frozen=True)
class TrialJob:
    """The permit and all records of a training job or a vote."""

    permit: LocalPermit
    dataset: SiteDataset


@dataclass(frozen=True)
class TrialResult:
    """The description of a trial's devices, and a sentence about its memory."""

    devices: str
    summary: str


def run_trial(training: TrialJob, vote: TrialJob, cache: SiteCache) -> TrialResult:
    """Train and vote as in a round, but raise every error. Waits for the site's GPU like any other job."""
    site, spec = training.permit.site, training.permit.spec
    site.log_locally("the doctor's trial round begins; its results are discarded")
    is_builtin = spec.training.trainer == BUILTIN_TRAINER
    start = build_zeros(spec) if is_builtin else recompute_initial_adapter(site, spec)
    _train(training, start, cache)
    model = _vote(vote, start, cache)
    assert model.learner is not None
    peak = format_bytes(model.learner.measure_peak_bytes())
    where = "GPU" if (model.workers.device_type if model.workers else model.device.type) == "cuda" else "main"
    summary = f"training and a vote on the longest records succeeded; peak {peak}"
    summary += f" of {where} memory{' per worker' if model.workers else ''}"
    if not is_builtin:
        summary += f", without the process of the trainer {spec.training.trainer}"
    if model.learner.get_budget().was_reduced:
        summary += "; memory ran out at first, so the site will use smaller micro-batches"
    if is_builtin and (step := model.learner.describe_step()):
        summary += f"; {step}"
    return TrialResult(model.workers.description if model.workers else describe_device(model.device), summary)


def select_largest_passes(
    lengths: Sequence[int], patients: Patients | None, budget: TokenBudget, max_rows: int, scale: int = 1
) -> list[set[int]]:
    """Return the indices of the pass with the longest example and, if that is another, of the fullest pass.

    Several shorter examples can fill a token budget better than the longest one does.

    Args:
        lengths: The length of each example.
        patients: Under differential privacy, each patient's examples.
        budget: The model's budget.
        max_rows: The most examples in a pass.
        scale: As in `TokenBudget`.
    """

    def take(group: Sequence[int], start: int = 0) -> Sequence[int]:
        return group[start : start + budget.count_rows(lengths[group[start]], max_rows, scale)]

    def sort(indices: Sequence[int]) -> list[int]:
        return sorted(indices, key=lambda index: -lengths[index])

    if patients is None:
        order = sort(range(len(lengths)))
        starts = {lengths[order[start]]: start for start in reversed(range(len(order)))}
        passes = [take(order, start) for start in starts.values()]
    else:
        passes = [take(sort(group)) for group in _list_private_groups(lengths, patients)]
    longest = max(passes, key=lambda rows: (lengths[rows[0]], len(rows)))
    fullest = max([longest, *passes], key=lambda rows: len(rows) * lengths[rows[0]])
    return [set(longest)] if fullest is longest else [set(longest), set(fullest)]


def _list_private_groups(lengths: Sequence[int], patients: Patients) -> Iterator[Sequence[int]]:
    """Yield the examples that DP-SGD may put into one pass: a patient's, or single ones of equal length."""
    by_length = defaultdict(list)
    for patient in patients:
        if len(patient) == 1:
            by_length[lengths[patient[0]]].append(patient[0])
        else:
            yield patient
    yield from by_length.values()


def _train(job: TrialJob, start: Tensors, cache: SiteCache) -> None:
    permit, training = job.permit, job.permit.spec.training
    progress = ProgressReporter(permit, lambda _: None)
    model = load_model(permit, cache, start, progress)
    max_rows = training.micro_batch_size or training.batch_size
    if permit.spec.privacy is None:
        max_rows = _PLUGIN_RECORDS if model.learner is None else min(max_rows, training.batch_size)
    steps = StepRange(0, _STEPS, max(_STEPS, training.count_steps(len(job.dataset.examples))))
    if _chooses_its_steps(permit.spec, permit.site.model_cache):
        steps = training.select_steps(len(job.dataset.examples), 1)
    for dataset in _select(job, model, max_rows, 1):
        Trainer(permit, model, start, PermittedRecords(Selection(dataset), steps), progress).run(cache)


def _chooses_its_steps(spec: TaskSpec, model_cache: Path) -> bool:
    """Return whether the trainer is a script that cannot be told to stop after a few steps."""
    plugin = find_plugin(spec, model_cache)
    entry = plugin.wheel.trainers.get(spec.training.trainer) if plugin else None
    is_script = entry is not None and entry.interface != "function"
    return is_script and "{steps}" not in "".join(spec.training.trainer_args)


def _vote(job: TrialJob, start: Tensors, cache: SiteCache) -> SiteModel:
    permit, progress = job.permit, ProgressReporter(job.permit, lambda _: None)
    model = load_model(permit, cache, start, progress)
    assert model.learner is not None
    # A language model fills its budget in a vote, and other models take a batch at a time.
    is_language = permit.spec.data.tags.generates_text
    max_rows = len(job.dataset.examples) if is_language else permit.spec.training.batch_size
    for dataset in _select(job, model, max_rows, EVALUATION_SCALE):
        sum_losses(permit, model, {PARENT: start}, dataset.examples, progress)
    return model


def _select(job: TrialJob, model: SiteModel, max_rows: int, scale: int) -> Iterator[SiteDataset]:
    """Yield the records of the largest passes. A long record takes a row for each of its windows."""
    owners, lengths, windows = list[int](), list[int](), list[range]()
    for index, example in enumerate(job.dataset.examples):
        lengths += [each.length for each in model.kind.split_example(example)]
        windows.append(range(len(owners), len(lengths)))
        owners += [index] * len(windows[-1])
    if not lengths:
        return
    budget = TokenBudget() if model.learner is None else model.learner.get_budget()
    if (patients := job.permit.mechanism.group(job.dataset)) is not None:
        patients = [[window for index in patient for window in windows[index]] for patient in patients]
    for rows in select_largest_passes(lengths, patients, budget, max_rows, scale):
        chosen = {owners[row] for row in rows}
        yield job.dataset.filter([index in chosen for index in range(len(windows))])


def build_zeros(spec: TaskSpec) -> Tensors:
    """Return an adapter that needs the same time and memory as the initial one, which is not at hand."""
    return {tensor.name: np.zeros(tensor.shape, tensor.numpy_dtype) for tensor in spec.manifest.tensors}
