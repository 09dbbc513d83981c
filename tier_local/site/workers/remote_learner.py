"""A stand-in for `Learner` in a site's process, which forwards each call to the site's workers."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.training import StepRange
from tier_local.common.compute import ComputeOptions
from tier_local.learning.training.label_prior import Shift
from tier_local.learning.training.learner import Learner, TrainedAdapter
from tier_local.learning.training.scoring import StratumSums
from tier_local.learning.training.task_model import AnyExample, ProgressCallback, Scores
from tier_local.learning.training.token_budget import TokenBudget
from tier_local.learning.training.training_state import (
    OptimizerState,
    SaveCallback,
    TrainingState,
    parse_optimizer,
)
from tier_local.privacy.noise import Patients
from tier_local.site.workers.group import WorkerGroup
from tier_local.site.workers.settings import Parallelism


class RemoteLearner:
    """Trains and evaluates adapters on a group of workers, with the arguments and results of `Learner`.

    Progress callbacks run in this process, at least twice a second. If one raises, the workers are stopped.
    All methods raise the errors of `WorkerGroup.call`.

    Args:
        group: The workers, which load the model now.
        model_folder: Folder of the base model; the same path on every machine.
        spec: The task.
        strategy: Whether to replicate or to shard the model.
        compute: The options of every worker, except that each has its own device.
        check_cancelled: Called while the model loads. May raise.
        catches_errors: See `Learner`.
    """

    def __init__(
        self,
        group: WorkerGroup,
        model_folder: Path | None,
        spec: TaskSpec,
        strategy: Parallelism,
        compute: ComputeOptions,
        check_cancelled: Callable[[], None],
        *,
        catches_errors: bool = False,
    ) -> None:
        self._group, self._training = group, spec.training
        self._examples: dict[str, list[AnyExample]] = {}
        self._patients: Patients = []
        arguments = {
            "folder": model_folder and str(model_folder),
            "spec": spec.canonical_bytes().decode(),
            "strategy": strategy,
            "compute": compute.dump_without_device(),
            "catches_errors": catches_errors,
        }
        group.call("load", arguments, check_cancelled)

    def with_adapter(self, tensors: Tensors) -> None:
        """Load an adapter in the workers, which raises `InvalidInputError` if it does not fit the model."""
        self._group.call("with_adapter", {"tensors": tensors}, lambda: None)

    def run_self_test(self, adapter: Tensors, *, with_gradient: bool) -> None:
        """Run `Learner.run_self_test` in every worker."""
        self._group.call("run_self_test", {"adapter": adapter, "with_gradient": with_gradient}, lambda: None)

    def pop_errors(self) -> dict[str, int]:
        """Return how often the workers have caught each error since the last call."""
        return dict(sum(map(Counter, self._group.call("pop_errors", {}, lambda: None)), Counter[str]()))

    def get_budget(self) -> TokenBudget:
        """Return the token budget of the worker that has the least room."""
        budgets = (TokenBudget(**each) for each in self._group.call("get_budget", {}, lambda: None))
        return min(budgets, key=lambda each: (not each.was_reduced, each.max_tokens or 0))

    def describe_step(self) -> str | None:
        """Return the workers' distinct results of `Learner.describe_step`."""
        return (
            " | ".join(dict.fromkeys(filter(None, self._group.call("describe_step", {}, lambda: None))))
            or None
        )

    def measure_peak_bytes(self) -> int:
        """Return the highest of the workers' peaks."""
        return int(max(self._group.call("measure_peak_bytes", {}, lambda: None)))

    def train(
        self,
        parent: Tensors,
        examples: Sequence[AnyExample],
        seed: str,
        round_number: int,
        progress: ProgressCallback,
        steps: StepRange | None = None,
        *,
        optimizer: OptimizerState | None = None,
        resume: TrainingState | None = None,
        save: SaveCallback | None = None,
        patients: Patients | None = None,
    ) -> TrainedAdapter:
        """Train an adapter like `Learner.train`, with each batch divided among the workers.

        Checkpoints are saved by this process, so the workers need no access to the site's disk.
        """

        def on_checkpoint(fields: dict[str, Any]) -> str:
            assert save is not None
            save(TrainingState(**parse_optimizer(fields)))
            return "saved"

        start = (
            (0, self._training.count_steps(len(examples))) if steps is None else (steps.start, steps.total)
        )
        arguments = {
            "parent": parent,
            "seed": seed,
            "round_number": round_number,
            "steps": steps,
            "optimizer": optimizer,
            "resume": resume,
            "patients": patients,
            "wants_checkpoints": save is not None,
        }
        trained = self._call("train", examples, arguments, progress, start, checkpoint=on_checkpoint)
        return TrainedAdapter(**parse_optimizer(trained))

    def compute_gradient(
        self,
        adapter: Tensors,
        examples: Sequence[AnyExample],
        batch: Sequence[int],
        progress: ProgressCallback,
    ) -> TrainedAdapter:
        """Compute one batch's gradient like `Learner.compute_gradient`, divided among the workers."""
        arguments = {"adapter": adapter, "batch": batch}
        return TrainedAdapter(**self._call("compute_gradient", examples, arguments, progress, (0, 1)))

    def sum_clipped_gradients(
        self, adapter: Tensors, examples: Sequence[AnyExample], patients: Patients, progress: ProgressCallback
    ) -> TrainedAdapter:
        """Compute `Learner.sum_clipped_gradients`, with the patients divided among the workers."""
        if patients != self._patients:
            self._group.call("set_patients", {"patients": patients}, lambda: progress(0, 1))
            self._patients = list(patients)
        arguments = {"adapter": adapter}
        return TrainedAdapter(**self._call("sum_clipped_gradients", examples, arguments, progress, (0, 1)))

    def evaluate(
        self,
        adapters: Mapping[str, Tensors | None],
        examples: Sequence[AnyExample],
        progress: ProgressCallback,
        is_pooled: Sequence[bool] | None = None,
    ) -> dict[str, StratumSums]:
        """Sum each adapter's losses like `Learner.evaluate`, with the examples divided among the workers."""
        arguments = {"adapters": adapters, "is_pooled": is_pooled}
        sums = self._call("evaluate", examples, arguments, progress, (0, len(examples)))
        return {name: StratumSums(**fields) for name, fields in sums.items()}

    def fit_label_prior(self, adapter: Tensors, shares: Sequence[float]) -> Shift:
        """Return the result of `Learner.fit_label_prior`. Every worker computes it."""
        arguments = {"adapter": adapter, "shares": list(shares)}
        return dict(self._group.call("fit_label_prior", arguments, lambda: None)[0])

    def read_label_prior(self, adapter: Tensors) -> Sequence[float] | None:
        """Return the result of `Learner.read_label_prior`. Every worker computes it."""
        logs = self._group.call("read_label_prior", {"adapter": adapter}, lambda: None)[0]
        return None if logs is None else list(logs)

    def evaluate_per_example(
        self,
        adapters: Mapping[str, Tensors | None],
        examples: Sequence[AnyExample],
        progress: ProgressCallback,
        *,
        separately: bool = False,
    ) -> dict[str, NDArray[np.float64]]:
        """Return each example's loss like `Learner.evaluate_per_example`, divided among the workers."""
        arguments = {"adapters": adapters, "separately": separately}
        return dict(self._call("evaluate_per_example", examples, arguments, progress, (0, len(examples))))

    def score(
        self,
        adapter: Tensors | None,
        examples: Sequence[AnyExample],
        progress: ProgressCallback,
        generate: bool,
    ) -> Sequence[Scores]:
        """Return the results of `Learner.score`. Every worker computes all, which keeps shards in step."""
        arguments = {"adapter": adapter, "generate": generate}
        return list(self._call("score", examples, arguments, progress, (0, len(examples))))

    def classify(
        self, adapter: Tensors, examples: Sequence[AnyExample], progress: ProgressCallback
    ) -> NDArray[np.float64]:
        """Return the result of `Learner.classify`. Every worker computes it."""
        return np.asarray(
            self._call("classify", examples, {"adapter": adapter}, progress, (0, len(examples)))
        )

    def _call(
        self,
        method: str,
        examples: Sequence[AnyExample],
        arguments: Mapping[str, object],
        progress: ProgressCallback,
        position: tuple[int, int],
        **callbacks: Callable[..., object],
    ) -> Any:
        """Send the examples unless the workers have them, call the method, and return rank 0's result."""

        def report(new_position: tuple[int, int] | None = None) -> None:
            nonlocal position
            position = new_position or position
            progress(*position)

        # Examples compare by identity, and the site tokenizes anew when a record is changed or withdrawn.
        if self._examples.get(method) != list(examples):
            self._group.call("set_examples", {"method": method, "examples": examples}, report)
            self._examples[method] = list(examples)
        return self._group.call(method, arguments, report, progress=report, **callbacks)[0]


AnyLearner = Learner | RemoteLearner
