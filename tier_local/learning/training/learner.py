"""The built-in training loop, and evaluation of several adapters on the same examples.

Shapes: B examples, W windows, S strata.
"""

from __future__ import annotations

import copy
import hashlib
import math
import random
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain, islice
from typing import Any, Self

import numpy as np
import torch

# Preloaded: this import dominates model loading, and a site imports this module while it connects.
import transformers.modeling_utils  # noqa: F401
from numpy.typing import NDArray
from torch import Tensor

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.task import TaskSpec
from contracts.task.data import get_strata
from contracts.task.training import StepRange, Training
from tier_local.common.compute import ComputeOptions
from tier_local.common.devices import (
    configure_determinism,
    measure_peak_bytes,
)
from tier_local.learning.training import dp_sgd
from tier_local.learning.training.attached_adapter import to_numpy
from tier_local.learning.training.error_boundary import ErrorBoundary
from tier_local.learning.training.label_offsets import compute_offsets, with_offsets
from tier_local.learning.training.loss_scaling import LossScaler
from tier_local.learning.training.schedule import compute_learning_rates
from tier_local.learning.training.scoring import StratumSums, clip_losses, compute_training_weights
from tier_local.learning.training.task_model import (
    LOSS,
    AnyExample,
    ExampleT,
    ModelLoader,
    ProgressCallback,
    Scores,
    TaskModel,
    average_windows,
)
from tier_local.learning.training.token_budget import TokenBudget
from tier_local.learning.training.training_state import (
    CheckpointTimer,
    HostArrays,
    OptimizerState,
    SaveCallback,
    TrainingState,
)
from tier_local.privacy.noise import Patients, sample_patients

_LENGTH_POOL_BATCHES = 8
"""Number of batches whose shuffled examples are sorted by length together."""
_MAX_GRADIENT_NORM = 1e15
"""A larger gradient counts as diverged. The sum of 4,096 smaller ones has a finite float32 norm."""
_MIN_EXAMPLES_OF_A_FAULT = 5
"""Without noise, an error in this many examples ends the job if no other example worked."""


@dataclass(frozen=True)
class TrainedAdapter:
    """A trained adapter, or the gradient of one batch, with its training metrics.

    The two losses are the mean clipped loss per example, in nats, over the first and the last quarter of the
    steps.
    """

    tensors: dict[str, FloatArray]
    first_loss_nats: float
    last_loss_nats: float
    trained_tokens: int
    """Number of completion tokens, or else of examples, trained on; counting repetitions."""
    records_per_loss: int
    """Distinct records behind the first or the last loss, whichever has fewer."""
    dropped_examples: int
    """Number of times an example was dropped from a step because its gradient diverged or failed."""
    optimizer: OptimizerState | None = None
    """The state to continue from; None for a gradient, and unless `TaskSpec.keeps_optimizer`."""


class Learner:
    """Trains and evaluates adapters on one base model, which it loads once.

    Calls `configure_determinism`, which affects the whole process.

    Args:
        kind: The task's kind, which supplies the model.
        spec: The task.
        compute: The device, the threads, the attention implementation and the limit on a pass.
        catches_errors: Treat an error in an example's loss or gradient like a value that is not finite,
            as a site must in a server's job. `pop_errors` reports the causes.
    """

    def __init__(
        self, kind: ModelLoader[Any], spec: TaskSpec, compute: ComputeOptions, *, catches_errors: bool = False
    ) -> None:
        torch.set_num_threads(compute.threads)
        self.device = compute.device
        configure_determinism(self.device)
        self._kind, self._spec = kind, spec
        self._boundary = ErrorBoundary(is_strict=not catches_errors)
        self.model = self._load(kind, compute)
        if compute.micro_batch_tokens is not None and self.model.budget.max_tokens is not None:
            self.model.budget.max_tokens = compute.micro_batch_tokens
        self._adapter = self.model.adapter
        self._weights_S: NDArray[np.float64] = np.ones(0)
        self._loss_scaler = LossScaler(list(self._adapter.parameters.values()), self.model.dtype)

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
        """Train an adapter with AdamW.

        On a CPU, equal arguments give identical weights, unless a lack of memory changes the micro-batches.

        An example whose gradient diverges is dropped and training continues, because a failure would reveal
        that such a record exists.

        A classifier's logits are adjusted to the examples' mix of labels, unless they already have offsets.

        A task with differential privacy gets DP-SGD instead. It ignores `seed`, never gives the same weights
        twice, counts no labels, and reports no losses, tokens or optimizer state.

        Args:
            parent: The adapter to start from.
            examples: The training examples.
            seed: Seed for the batch order, the only source of randomness.
            round_number: The round, from 1. Sets the position in the learning rate schedule.
            progress: Called with `(steps done, total steps)`, counted over the whole round.
            steps: The part of the round to train. Default: all of it.
            optimizer: The state with which earlier training on these examples ended. Default: a fresh one.
            resume: A checkpoint from a call with the same other arguments. Its steps are not repeated, and
                on a CPU the result is identical.
            save: Called with a checkpoint between steps, so rarely that it takes about 2 % of the time.
            patients: The indices of each patient's examples. Required by differential privacy.
        """
        training = self._spec.training
        if steps is None:
            total = training.count_steps(len(examples))
            steps = StepRange(0, total, total)
        self._adapter.load(parent)
        rows = self._prepare(examples, range(len(examples)), steps.total)
        optimize = partial(self._optimize, round_number, steps, progress, optimizer, resume, save)
        if self._spec.has_noisy_updates:
            if patients is None:
                raise ValueError("a task with differential privacy needs `patients`")
            return optimize(lambda _, check: self._backward_privately(rows, patients, check))
        # An inner round continues the batch order of the one before, so an epoch uses each example once.
        batches = list(islice(infinite_batches(rows, training.batch_size, seed), steps.start, steps.stop))
        trained = optimize(lambda index, check: self._backward_and_clip(batches[index], check))
        if trained.dropped_examples == sum(map(len, batches)):
            self._expose_fault(list(chain(*batches)), self._backward_unguarded)
        quarter = max(1, len(steps) // 4)
        distinct = (len(set(chain(*part))) for part in (batches[:quarter], batches[-quarter:]))
        return replace(trained, records_per_loss=min(distinct))

    def compute_gradient(
        self,
        adapter: Tensors,
        examples: Sequence[AnyExample],
        batch: Sequence[int],
        progress: ProgressCallback,
    ) -> TrainedAdapter:
        """Compute the unclipped gradient of one batch's mean loss per target token, without taking a step.

        As in `train`, an example whose gradient diverges is dropped.

        Args:
            adapter: The adapter at which to compute the gradient.
            examples: All training examples, which determine the labels' offsets and the strata's weights.
            batch: The indices of the batch's examples.
            progress: Called with `(0, 1)` before every micro-batch.

        Returns:
            The gradient in `tensors`, as float32 arrays with the adapter's names and shapes.
        """
        self._adapter.load(adapter)
        rows = self._prepare(examples, batch, self._spec.training.count_steps(len(examples)))
        loss_nats, tokens, dropped = self._backward(rows, partial(progress, 0, 1))
        if dropped == len(rows):
            self._expose_fault(rows, self._backward_unguarded)
        return TrainedAdapter(
            tensors=self._pop_gradient(),
            first_loss_nats=loss_nats,
            last_loss_nats=loss_nats,
            trained_tokens=tokens,
            records_per_loss=len(set(batch)),
            dropped_examples=dropped,
        )

    def sum_clipped_gradients(
        self, adapter: Tensors, examples: Sequence[AnyExample], patients: Patients, progress: ProgressCallback
    ) -> TrainedAdapter:
        """Sample the patients of one DP-SGD step, and sum their clipped gradients. The caller adds the noise.

        The arguments and the result are those of `compute_gradient`, but no loss or count is reported.
        `patients` has the indices of each patient's examples.
        """
        self._adapter.load(adapter)
        rows = self._prepare(examples, range(len(examples)), self._spec.training.steps)
        _, _, dropped = self._backward_privately(rows, patients, partial(progress, 0, 1), adds_noise=False)
        return TrainedAdapter(self._pop_gradient(), 0.0, 0.0, 0, 0, dropped_examples=dropped)

    def evaluate(
        self,
        adapters: Mapping[str, Tensors | None],
        examples: Sequence[AnyExample],
        progress: ProgressCallback,
        is_pooled: Sequence[bool] | None = None,
    ) -> dict[str, StratumSums]:
        """Evaluate adapters, and return each one's summed loss and record count per data subset (stratum).

        Each example's loss is clipped to `MAX_LOSS_NATS`, which limits its influence on a sum. A loss that is
        not finite is recomputed with the example alone, and counts as that maximum if it stays so.

        Args:
            adapters: The adapters by name; None is the plain base model.
            examples: At least one example.
            progress: Called between batches.
            is_pooled: For each example, whether to add it to one extra sum across strata instead of to its
                own stratum, which hides rare strata. Default: none.
        """
        strata_B = np.array([example.stratum for example in examples])
        is_pooled_B = np.array([False] * len(examples) if is_pooled is None else is_pooled)
        sums: dict[str, StratumSums] = {}
        for name, losses_B in self.evaluate_per_example(adapters, examples, progress).items():
            # A NaN spreads through attention to all records of a pack, so each of them is evaluated alone.
            if suspects := np.flatnonzero(~np.isfinite(losses_B)).tolist():
                retried = self.evaluate_per_example(
                    {name: adapters[name]},
                    [examples[index] for index in suspects],
                    lambda *_: progress(len(examples), len(examples)),
                    separately=True,
                )
                losses_B[suspects] = retried[name]
            if not sums and np.isnan(losses_B).all():
                self._expose_fault(examples, partial(self._evaluate_unguarded, adapters[name]))
            sums[name] = StratumSums.from_losses(
                losses_B, strata_B, is_pooled_B, len(get_strata(self._spec.data))
            )
        return sums

    def evaluate_per_example(
        self,
        adapters: Mapping[str, Tensors | None],
        examples: Sequence[AnyExample],
        progress: ProgressCallback,
        *,
        separately: bool = False,
    ) -> dict[str, NDArray[np.float64]]:
        """Return each adapter's unclipped loss in nats for every example, `(B,)`. It may not be finite.

        Args:
            adapters: The adapters by name; None is the plain base model.
            examples: At least one example.
            progress: Called between batches.
            separately: Never put two examples into one batch.
        """
        progress = self._boundary.exempt(progress)
        evaluate = partial(self.model.evaluate, adapters, examples, progress, separately=separately)
        if (losses := self._boundary.attempt("a loss", evaluate)) is not None:
            return losses

        def bisect(adapter: Tensors | None, part: Sequence[AnyExample]) -> NDArray[np.float64]:
            progress(0, len(examples))
            evaluate = partial(
                self.model.evaluate,
                {"model": adapter},
                part,
                lambda *_: progress(0, len(examples)),
                separately=separately,
            )
            if (losses := self._boundary.attempt("a loss", evaluate)) is not None:
                return losses["model"]
            if not (middle := len(part) // 2):
                return np.full(1, np.nan)
            return np.concatenate([bisect(adapter, part[:middle]), bisect(adapter, part[middle:])])

        return {name: bisect(adapter, examples) for name, adapter in adapters.items()}

    def score(
        self, adapter: Tensors, examples: Sequence[AnyExample], progress: ProgressCallback, generate: bool
    ) -> Sequence[Scores]:
        """Return the results of `ModelLoader.score_examples`, without NaN and with clipped losses.

        An example on which the model fails has only the maximum loss.
        """
        progress = self._boundary.exempt(progress)
        score = partial(self._kind.score_examples, generate=generate, separately=self._spec.isolates_patients)

        def bisect(part: Sequence[AnyExample]) -> Sequence[Scores]:
            progress(0, len(examples))
            if scores := self._boundary.attempt(
                "a score", lambda: score(self.model, adapter, part, progress)
            ):
                return scores
            middle = len(part) // 2
            return [*bisect(part[:middle]), *bisect(part[middle:])] if middle else [{LOSS: math.nan}]

        results = bisect(examples) if examples else []
        losses = clip_losses(np.array([each[LOSS] for each in results])).tolist()
        return [
            {name: value for name, value in each.items() if not math.isnan(value)} | {LOSS: loss}
            for each, loss in zip(results, losses, strict=True)
        ]

    def run_self_test(self, adapter: Tensors, *, with_gradient: bool) -> None:
        """Raise the error of a model or device that fails on synthetic examples, and so would on all records.

        Args:
            adapter: The adapter to test.
            with_gradient: Test training instead of evaluation.
        """

        def run(stratum: int) -> bool:
            if (example := self._kind.build_synthetic_example(stratum)) is None:
                return True
            if with_gradient:
                self._adapter.load(adapter)
                # A step also holds the patients' sum and Adam's two moments.
                reserved = [torch.empty_like(each) for each in 3 * self._adapter.list_trainable()]
                self.model.backward(self.model.prepare_training([example], [0], 0), np.ones(1))
                del reserved
                self._adapter.module.eval().zero_grad(set_to_none=True)
            else:
                self._evaluate_unguarded(adapter, [example])
            return True

        # A model that fails on one label can still learn from the others.
        if not ErrorBoundary().attempt("the self-test", partial(run, 0)):
            run(len(get_strata(self._spec.data)) - 1)

    def pop_errors(self) -> dict[str, int]:
        """Return how often each error was caught since the last call. The texts quote no record."""
        return self._boundary.pop_causes()

    def get_budget(self) -> TokenBudget:
        """Return the model's current token budget."""
        return self.model.budget

    def measure_peak_bytes(self) -> int:
        """Return the peak memory on the device so far, including any other process that runs the model."""
        return measure_peak_bytes(self.device) + self.model.measure_outside_peak_bytes()

    def with_training(self, training: Training) -> Self:
        """Return a learner for the same loaded model with another batch size, learning rate or schedule."""
        learner = copy.copy(self)
        learner._spec = self._spec.model_copy(update={"training": training})
        return learner

    def with_adapter(self, tensors: Tensors | None) -> torch.nn.Module:
        """Load an adapter (None disables it) and return the model, for example for generation."""
        self._adapter.load(tensors)
        return self._adapter.module

    def _optimize(
        self,
        round_number: int,
        steps: StepRange,
        progress: ProgressCallback,
        earlier: OptimizerState | None,
        resume: TrainingState | None,
        save: SaveCallback | None,
        backward: Callable[[int, Callable[[], None]], tuple[float, int, int]],
    ) -> TrainedAdapter:
        """Run the optimizer. `backward` takes a step's index in `steps`, and works like `_backward`."""
        training, parameters = self._spec.training, self._adapter.parameters
        # A private task's optimizer restarts often, so momentum would overweight the first steps' noise.
        optimizer = torch.optim.AdamW(
            list(parameters.values()),
            lr=training.learning_rate,
            betas=(0.0 if self._spec.has_noisy_updates else 0.9, 0.999),
            eps=training.adam_epsilon,
            weight_decay=training.weight_decay,
        )
        losses, trained_tokens, dropped = list[float](), 0, 0
        if resume is not None:
            for name, parameter in parameters.items():
                parameter.detach().copy_(parameter.new_tensor(resume.weights[name]))
            resume.optimizer.restore(parameters, optimizer)
            self._loss_scaler.load_state_dict(resume.loss_scaler)
            losses += resume.losses_nats
            trained_tokens, dropped = resume.trained_tokens, resume.dropped_examples
        elif earlier is not None:
            earlier.restore(parameters, optimizer)
        timer = CheckpointTimer(sum(each.nbytes for each in parameters.values()))

        def capture() -> TrainingState:
            state, scaler = OptimizerState.capture(parameters, optimizer), self._loss_scaler.state_dict()
            return TrainingState(HostArrays(parameters), state, scaler, [*losses], trained_tokens, dropped)

        earlier_steps = max(earlier.steps.values(), default=0) if earlier else 0
        rates = compute_learning_rates(training, round_number, steps, earlier_steps)
        for index in range(len(losses), len(steps)):
            for group in optimizer.param_groups:
                group["lr"] = rates[index]
            step = steps.start + index
            optimizer.zero_grad(set_to_none=True)
            loss_nats, tokens, diverged = backward(index, partial(progress, step, steps.total))
            optimizer.step()
            losses.append(loss_nats)
            dropped += diverged
            trained_tokens += tokens
            if save is not None and step + 1 < steps.stop:
                timer.save_if_due(lambda: save(capture()))
            progress(step + 1, steps.total)
        self._adapter.module.eval()
        final = OptimizerState.capture(parameters, optimizer) if self._spec.keeps_optimizer else None
        # Free the gradients now, and Adam's moments with the result: three times the adapter's size.
        optimizer.zero_grad(set_to_none=True)
        optimizer.state.clear()
        quarter = max(1, len(steps) // 4)
        return TrainedAdapter(
            tensors=self._adapter.extract(),
            first_loss_nats=float(np.mean(losses[:quarter])),
            last_loss_nats=float(np.mean(losses[-quarter:])),
            trained_tokens=trained_tokens,
            records_per_loss=0,
            dropped_examples=dropped,
            optimizer=final,
        )

    def _pop_gradient(self) -> dict[str, FloatArray]:
        self._adapter.module.eval()
        gradient = {}
        for name, parameter in self._adapter.parameters.items():
            gradient[name] = to_numpy(
                torch.zeros_like(parameter) if parameter.grad is None else parameter.grad
            )
            parameter.grad = None
        return gradient

    def _backward_privately(
        self,
        rows: Sequence[AnyExample],
        patients: Patients,
        before_pass: Callable[[], None],
        *,
        adds_noise: bool = True,
    ) -> tuple[float, int, int]:
        """Set the gradients to the noisy sum of a DP-SGD step. Adam needs no division by the batch size."""
        privacy, training = self._spec.privacy, self._spec.training
        assert privacy is not None
        sampled = sample_patients(patients, privacy.sample_rate, privacy.max_records_per_patient)
        dropped = dp_sgd.sum_clipped_gradients(
            self.model,
            [[rows[index] for index in patient] for patient in sampled],
            training.max_grad_norm,
            training.micro_batch_size or training.batch_size,
            before_pass,
            self._boundary,
            self._kind.split_example,
        )
        if adds_noise:
            dp_sgd.add_noise(
                self._adapter.list_trainable(), privacy.noise_multiplier * training.max_grad_norm
            )
        return 0.0, 0, dropped

    def _backward_and_clip(
        self, batch: Sequence[AnyExample], check_cancelled: Callable[[], None]
    ) -> tuple[float, int, int]:
        result = self._backward(batch, check_cancelled)
        # A fixed limit would cancel the extra weight of a batch that holds a rare stratum.
        max_norm = self._spec.training.max_grad_norm * self._weigh(batch).mean()
        torch.nn.utils.clip_grad_norm_(list(self._adapter.parameters.values()), max_norm)
        return result

    def _backward(
        self, batch: Sequence[AnyExample], check_cancelled: Callable[[], None]
    ) -> tuple[float, int, int]:
        """Set the gradients of a step; return its mean clipped loss, target tokens and dropped examples."""
        tokens = self.model.count_targets(batch)
        losses_B, dropped = self._compute_gradients(batch, tokens, check_cancelled), 0
        if _has_diverged(list(self._adapter.parameters.values())):
            losses_B = self._recompute_without_diverging(batch, tokens, check_cancelled)
            dropped = int(np.isnan(losses_B).sum())
        return float(clip_losses(losses_B).mean()), tokens, dropped

    def _compute_gradients(
        self, examples: Sequence[AnyExample], step_tokens: int, check_cancelled: Callable[[], None]
    ) -> NDArray[np.float64]:
        """Set the gradients to those of the examples, with loss scaling in float16; return each loss."""
        if (parts := self._split(examples)) is None:
            return self._mark_as_diverged(examples)
        windows = list(chain(*parts))
        losses_W = self._loss_scaler.compute_gradients(
            partial(self._add_gradients, windows, step_tokens, check_cancelled)
        )
        targets_W = [self.model.count_targets([each]) for each in windows]
        return average_windows(losses_W, targets_W, list(map(len, parts)))

    def _split(self, examples: Sequence[AnyExample]) -> list[Sequence[AnyExample]] | None:
        """Return each example's windows; None if that fails."""
        return self._boundary.attempt("a gradient", lambda: list(map(self._kind.split_example, examples)))

    def _mark_as_diverged(self, examples: Sequence[AnyExample]) -> NDArray[np.float64]:
        """Set a gradient to NaN, and return NaN as each example's loss."""
        parameter = self._adapter.list_trainable()[0]
        parameter.grad = torch.full_like(parameter, np.nan)
        return np.full(len(examples), np.nan)

    def _add_gradients(
        self,
        examples: Sequence[AnyExample],
        step_tokens: int,
        check_cancelled: Callable[[], None],
        loss_scale: float,
    ) -> NDArray[np.float64]:
        """Accumulate the examples' gradients, and return each example's mean loss per target token.

        The loss is divided by `step_tokens`, so every token weighs the same in any micro-batch.
        `check_cancelled` runs before each micro-batch, because a task may request steps that take hours.
        """
        check_cancelled = self._boundary.exempt(check_cancelled)

        def backward(rows: slice) -> Tensor:
            check_cancelled()
            return self.model.backward(examples[rows], self._weigh(examples[rows]) * loss_scale / step_tokens)

        accumulate = partial(
            self.model.budget.accumulate,
            backward,
            [each.length for each in examples],
            self._spec.training.micro_batch_size,
            self._adapter.module.zero_grad,
        )
        if (losses := self._boundary.attempt("a gradient", accumulate)) is None:
            # NaN reaches all ranks with the sum of the gradients, so they look for the cause together.
            return self._mark_as_diverged(examples)
        return torch.cat(losses).cpu().numpy()

    def _recompute_without_diverging(
        self, examples: Sequence[AnyExample], step_tokens: int, check_cancelled: Callable[[], None]
    ) -> NDArray[np.float64]:
        """Recompute the gradients without the diverging examples; return each loss, NaN if it diverged."""
        parameters = list(self._adapter.parameters.values())
        totals = [torch.zeros_like(parameter) for parameter in parameters]
        losses_B = np.full(len(examples), np.nan)
        for index, example in enumerate(examples):
            (loss,) = self._compute_gradients([example], step_tokens, check_cancelled)
            if _has_diverged(parameters):
                continue
            losses_B[index] = loss
            for total, parameter in zip(totals, parameters, strict=True):
                if parameter.grad is not None:
                    total.add_(parameter.grad)
        for total, parameter in zip(totals, parameters, strict=True):
            parameter.grad = total
        return losses_B

    def _expose_fault(
        self, dropped: Sequence[AnyExample], work: Callable[[Sequence[AnyExample]], object]
    ) -> None:
        """After every example was dropped, repeat one so that its error ends the job. No record caused it."""
        if not self._boundary.is_strict and len(set(dropped)) >= _MIN_EXAMPLES_OF_A_FAULT:
            work(dropped[:1])

    def _backward_unguarded(self, examples: Sequence[AnyExample]) -> None:
        self.model.backward(self._kind.split_example(examples[0])[:1], np.zeros(1))

    def _evaluate_unguarded(self, adapter: Tensors | None, examples: Sequence[AnyExample]) -> None:
        self.model.evaluate({"model": adapter}, examples, lambda *_: None, separately=True)

    def _weigh(self, examples: Sequence[AnyExample]) -> NDArray[np.float64]:
        return self._weights_S[[example.stratum for example in examples]]

    def _prepare(
        self, examples: Sequence[AnyExample], needed: Sequence[int], round_steps: int
    ) -> list[AnyExample]:
        self._loss_scaler.reset()
        strata_B = np.array([example.stratum for example in examples], dtype=np.int64)
        self._weights_S = compute_training_weights(strata_B, self._spec.data.loss_weights)
        # Through exact counts, one patient would change all others' gradients, which ε does not cover.
        if not self._spec.isolates_patients and all(each.label_offsets is None for each in examples):
            offsets_S = compute_offsets(self._kind, examples, mask=True, boundary=self._boundary)
            examples = with_offsets(examples, offsets_S)
        return self.model.prepare_training(examples, needed, round_steps * self._spec.training.batch_size)

    def _load(self, kind: ModelLoader[Any], compute: ComputeOptions) -> TaskModel[Any]:
        return kind.load_model(self._spec, compute)


def batch_seed(task_seed: int, site: str, parent_digest: str, round_number: int) -> str:
    """Derive the seed for a site's batch order, which differs between sites and rounds.

    Args:
        task_seed: The task's `training.seed`.
        site: The site's name.
        parent_digest: Digest of the adapter from which the round starts.
        round_number: The round. After a rejected round the parent is the same, but the batches must differ.

    Returns:
        A hexadecimal SHA-256 digest.
    """
    return hashlib.sha256(f"{task_seed}\n{site}\n{parent_digest}\n{round_number}".encode()).hexdigest()


def infinite_batches(
    examples: Sequence[ExampleT], batch_size: int, seed: str
) -> Iterator[Sequence[ExampleT]]:
    """Yield shuffled batches forever, using every example once per epoch.

    Examples of similar length are batched together to reduce padding; the order of batches stays random.

    Args:
        examples: The examples to draw from.
        batch_size: Examples per batch, capped at `len(examples)`.
        seed: Seed for shuffling.
    """
    order = random.Random(seed)
    pending: list[ExampleT] = []
    batch_size = min(batch_size, len(examples))
    while True:
        # What is left of an epoch is less than a batch. Complete that batch before starting on the next.
        is_between_epochs = 0 < len(pending) < batch_size
        if len(pending) < batch_size:
            pending += order.sample(examples, len(examples))
        # Keep the pool within one epoch, or sorting would put repeats of an example into one batch.
        pool_batches = 1 if is_between_epochs else min(_LENGTH_POOL_BATCHES, len(pending) // batch_size)
        pool_size = batch_size * pool_batches
        pool = sorted(pending[:pool_size], key=lambda example: example.length)
        pending = pending[pool_size:]
        starts = range(0, pool_size, batch_size)
        for start in order.sample(starts, len(starts)):
            yield pool[start : start + batch_size]


def _has_diverged(parameters: Sequence[Tensor]) -> bool:
    norm = torch.nn.utils.get_total_norm([each.grad for each in parameters if each.grad is not None])
    # Negated so that NaN counts as diverged.
    return not float(norm) <= _MAX_GRADIENT_NORM
