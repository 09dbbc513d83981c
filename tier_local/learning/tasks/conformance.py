"""The conformance check of task kinds: the properties on which sites, votes and evaluations rely.

Shapes: N examples.
"""

import random
import tempfile
from collections.abc import Callable, Sequence
from copy import deepcopy
from dataclasses import dataclass
from functools import cached_property
from numbers import Real
from pathlib import Path

import numpy as np
import torch
from numpy.typing import NDArray

from contracts.adapter.manifest import Manifest, Tensors
from contracts.digests import sha256_digest
from contracts.task import TaskSpec
from contracts.task.data import predicts_risk
from contracts.task.training import Schedule, StepRange
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import Record
from tier_local.learning.data.tables import DataSource
from tier_local.learning.kinds.base import AnyKind, EncodedDataset, ExportOptions
from tier_local.learning.tasks.check import check_data
from tier_local.learning.tasks.task import Task
from tier_local.learning.training.label_offsets import compute_offsets, with_offsets
from tier_local.learning.training.learner import Learner
from tier_local.learning.training.scoring import MAX_LOSS_NATS
from tier_local.learning.training.task_model import LOG_ODDS, LOSS, AnyExample

_MIN_RECORDS, _MAX_RECORDS = 8, 64


class KindCheckError(AssertionError):
    """A kind fails one of `check_kind`'s checks.

    Attributes:
        check: The name of that check, such as `batching`.
    """

    def __init__(self, kind: str, check: str, problem: str) -> None:
        super().__init__(f"the kind {kind} fails the check {check!r}: {problem}")
        self.check = check


def check_kind(task: Task, data: DataSource, *, steps: int = 20, sandbox: bool = True) -> None:
    """Test that a task's kind, built in or from a plugin, behaves as a federation needs it to.

    It trains with the built-in trainer on up to 64 records, on the CPU and without noise. This finds
    mistakes, not malice.

    Args:
        task: A task of that kind, from `collegium.draft`.
        data: Public or synthetic data, with at least 8 usable records. Errors may quote it.
        steps: The optimizer steps within which the loss must fall.
        sandbox: False runs a plugin's kind in this process, with your rights, for tracebacks and
            breakpoints. Use that only for your own code.

    Raises:
        KindCheckError: A check fails. The later ones are not run.
        InvalidInputError: The kind cannot be loaded, or too few records are usable.

    Example:
        ```python
        def test_kind():
            task = collegium.draft("visits.csv", plugin=".", kind="poisson", target="stays", patient="mrn")
            collegium.testing.check_kind(task, "visits.csv")
        ```
    """
    if steps < 1:
        raise InvalidInputError("steps must be at least 1")
    kind = task.load_kind() if sandbox else task.load_own_kind()
    records = check_data(kind, data, task.columns).records
    if len(records) < _MIN_RECORDS:
        raise InvalidInputError(f"the check needs {_MIN_RECORDS} usable records, and has {len(records)}")
    training = task.spec.training.model_copy(update={"schedule": Schedule()})
    spec = task.spec.model_copy(update={"privacy": None, "training": training})
    sample = random.Random(0).sample(records, min(len(records), _MAX_RECORDS))
    trial, was_deterministic = _Trial(kind, spec, sample, steps), torch.get_deterministic_debug_mode()
    try:
        for name, find_problem in _CHECKS.items():
            try:
                problem = find_problem(trial)
            except Exception as error:  # A third party's code can raise anything.
                raise KindCheckError(spec.data.kind, name, f"{type(error).__name__}: {error}") from error
            if problem is not None:
                raise KindCheckError(spec.data.kind, name, problem)
    finally:
        # `Learner` changes this for the whole process, in which the author's other tests run.
        torch.set_deterministic_debug_mode(was_deterministic)


@dataclass
class _Trial:
    """The results that the checks share. Each is computed by the first check that needs it."""

    kind: AnyKind
    draft: TaskSpec
    records: Sequence[Record]
    steps: int

    @cached_property
    def dataset(self) -> EncodedDataset[AnyExample]:
        return self.kind.encode(self.records)

    @cached_property
    def initial(self) -> Tensors:
        return self.kind.create_initial_adapter(self.draft)

    @cached_property
    def spec(self) -> TaskSpec:
        return self.draft.model_copy(update={"manifest": Manifest.from_tensors(self.initial)})

    @cached_property
    def learner(self) -> Learner:
        return self.load_learner()

    @cached_property
    def trained(self) -> Tensors:
        return self.train()

    def load_learner(self) -> Learner:
        return Learner(self.kind, self.spec, ComputeOptions(torch.device("cpu"), torch.get_num_threads()))

    def train(self) -> Tensors:
        steps = StepRange(0, self.steps, self.steps)
        return self.learner.train(self.initial, self.dataset.examples, "check", 1, _ignore, steps).tensors

    def vote(
        self, adapter: Tensors, learner: Learner | None = None, *, separately: bool = False
    ) -> NDArray[np.float64]:
        evaluate = (learner or self.learner).evaluate_per_example
        return evaluate({"": adapter}, self.dataset.examples, _ignore, separately=separately)[""]

    def are_close(self, one_N: NDArray[np.float64], other_N: NDArray[np.float64]) -> bool:
        tolerance = 1e-4 if self.draft.base_model.precision == "float32" else 0.05
        return np.allclose(one_N, other_N, rtol=tolerance, atol=tolerance)

    def are_equal(self, one: Tensors, other: Tensors) -> bool:
        return self.spec.manifest.encode(one) == self.spec.manifest.encode(other)


def _check_encoding(trial: _Trial) -> str | None:
    originals = deepcopy(trial.records)
    encoded = [each.to_bytes() for each in trial.dataset.examples]
    if trial.records != originals:
        return "`parse` changes the record, by which a site recognizes a withdrawal; copy its values"
    if encoded[::-1] != [each.to_bytes() for each in trial.kind.encode(originals[::-1]).examples]:
        return "a record gave two different examples; `parse` must use neither chance nor earlier records"
    return None


def _check_statistics(trial: _Trial) -> str | None:
    features = trial.kind.list_bins()
    for bins in map(trial.kind.assign_bins, trial.dataset.examples):
        if len(bins) != len(features):
            return "`assign_bins` must return one index for each feature of `list_bins`"
        for index, (feature, names) in zip(bins, features.items(), strict=True):
            if index not in range(len(names)):
                return f"`assign_bins` returned {index} for {feature}, which has {len(names)} bins"
    return None


def _check_initialization(trial: _Trial) -> str | None:
    if not trial.are_equal(trial.initial, trial.kind.create_initial_adapter(trial.draft)):
        return "one seed gave two initial models; use only PyTorch's global generator in `build_model`"
    return None


def _check_loss(trial: _Trial) -> str | None:
    losses_N = trial.vote(trial.initial)
    if not np.isfinite(losses_N).all():
        return "a loss is not finite; handle missing values, and the NaN that pads a batch"
    trained_N = trial.vote(trial.trained)
    if (lowest := min(losses_N.min(), trained_N.min())) < -1e-4:
        return f"a loss is {lowest:.3g}, which votes clip to 0; a perfect prediction must cost 0"
    if np.median(trained_N) >= MAX_LOSS_NATS:
        return f"after training, most losses exceed {MAX_LOSS_NATS:g}, where votes clip them; scale them"
    return None


def _check_state(trial: _Trial) -> str | None:
    if not trial.are_close(trial.vote(trial.trained), trial.vote(trial.trained, trial.load_learner())):
        return "two sites get different losses for one adapter; all that is not trained must be constant"
    return None


def _check_batching(trial: _Trial) -> str | None:
    if not trial.are_close(trial.vote(trial.trained), trial.vote(trial.trained, separately=True)):
        return "an example's loss depends on the rest of its batch; mask the padding, and do not mix rows"
    return None


def _check_training(trial: _Trial) -> str | None:
    if not trial.are_equal(trial.trained, trial.train()):
        return "the same steps gave two results, so a restarted site would too; `nll` must not use chance"
    adapters = {"before": trial.initial, "after": trial.trained}
    examples = with_offsets(trial.dataset.examples, compute_offsets(trial.kind, trial.dataset.examples))
    sums = trial.learner.evaluate(adapters, examples, _ignore)
    before, after = (sums[name].loss_nats(1, trial.spec.data.loss_weights) for name in adapters)
    if not after < before:
        return f"in {trial.steps} steps, the voters' loss did not fall: from {before:.4g} to {after:.4g}"
    return None


def _check_metrics(trial: _Trial) -> str | None:
    result = trial.kind.infer(trial.learner.model, trial.trained, trial.dataset, 2, _ignore)
    if not len(result.indices):
        # The loss is the only metric.
        return None
    metrics = trial.kind.metrics(result.outputs, result.targets)
    if not all(isinstance(value, Real) for value in metrics.values()):
        return "`metrics` must return numbers; convert a tensor with `float`"
    # A resample of the patients can repeat one of them, and so have a single label.
    rows = np.zeros_like(result.indices)
    if trial.kind.metrics(result.outputs[rows], result.targets[rows]).keys() != metrics.keys():
        return "`metrics` must return the same names for any examples; use NaN for an undefined value"
    return None


def _check_validation(trial: _Trial) -> str | None:
    kind, examples = trial.kind, trial.dataset.examples[:2]
    scores = kind.score_examples(
        trial.learner.model, trial.trained, examples, _ignore, generate=True, separately=False
    )
    declared = {LOG_ODDS} if predicts_risk(kind.data) else set(kind.list_scores())
    # A language model completes only the records whose prompt fits and whose reference is whole.
    if (missing := declared.difference(*scores)) and not kind.data.tags.learns_free_text:
        return f"`score` must return {min(missing)}; use NaN where it is undefined"
    if any(each.get(name, 0) < 0 for each in scores for name in declared - {LOG_ODDS, LOSS}):
        return "`score` must not return negative values"
    return None


def _check_export(trial: _Trial) -> str | None:
    exports = []
    for adapter in (trial.initial, trial.trained):
        with tempfile.TemporaryDirectory() as folder:
            trial.kind.export(trial.spec, adapter, ExportOptions(), Path(folder))
            exports.append(
                {sha256_digest(each.read_bytes()) for each in Path(folder).rglob("*") if each.is_file()}
            )
    if exports[0] == exports[1]:
        return "the export is the same before and after training; `save` must write the model that it gets"
    return None


def _ignore(done: int, total: int) -> None:
    pass


_CHECKS: dict[str, Callable[[_Trial], str | None]] = {
    "encoding": _check_encoding,
    "statistics": _check_statistics,
    "initialization": _check_initialization,
    "loss": _check_loss,
    "state": _check_state,
    "batching": _check_batching,
    "training": _check_training,
    "metrics": _check_metrics,
    "validation": _check_validation,
    "export": _check_export,
}
"""Each returns the problem that it finds, if any."""
