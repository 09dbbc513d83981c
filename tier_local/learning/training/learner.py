"""The built-in training loop, which takes its steps from `PlainGradient` or `PrivateGradient`."""

from __future__ import annotations

import copy
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain, groupby, islice
from typing import Any, Self

import numpy as np
import torch

# Preloaded: this import dominates model loading, and a site imports this module while it connects.
import transformers.modeling_utils  # noqa: F401
from numpy.typing import NDArray

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.task import TaskSpec
from contracts.task.adapter import Lora
from contracts.task.data import get_strata
from contracts.task.training import StepRange, Training
from tier_local.common.compute import ComputeOptions
from tier_local.common.devices import (
    configure_determinism,
    measure_peak_bytes,
)
from tier_local.learning.training.attached_adapter import download
from tier_local.learning.training.batches import infinite_batches
from tier_local.learning.training.context import LearnerContext, StepResult
from tier_local.learning.training.error_boundary import ErrorBoundary
from tier_local.learning.training.label_prior import Shift
from tier_local.learning.training.loss_evaluator import LossEvaluator
from tier_local.learning.training.loss_scaling import LossScaler
from tier_local.learning.training.plain_gradient import PlainGradient
from tier_local.learning.training.private_gradient import PrivateGradient
from tier_local.learning.training.ranks import Ranks
from tier_local.learning.training.schedule import compute_learning_rates
from tier_local.learning.training.scoring import StratumSums
from tier_local.learning.training.task_model import (
    AnyExample,
    ModelLoader,
    ProgressCallback,
    Scores,
)
from tier_local.learning.training.token_budget import TokenBudget
from tier_local.learning.training.training_state import (
    CheckpointTimer,
    HostArrays,
    OptimizerState,
    SaveCallback,
    TrainingState,
)
from tier_local.privacy.noise import Patients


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
        ranks: The processes that share the work, each with a learner of its own. Default: only this one.
    """

    def __init__(
        self,
        kind: ModelLoader[Any],
        spec: TaskSpec,
        compute: ComputeOptions,
        *,
        catches_errors: bool = False,
        ranks: Ranks | None = None,
    ) -> None:
        torch.set_num_threads(compute.threads)
        self.device, self._adds_noise = compute.device, compute.adds_noise
        configure_determinism(self.device)
        self._kind, self._spec, self._ranks = kind, spec, ranks or Ranks()
        self._boundary = ErrorBoundary(is_strict=not (catches_errors and self._ranks.can_abandon_passes))
        self.model = self._ranks.load_model(kind, spec, compute)
        self._adapter = self.model.adapter
        self._loss_scaler = LossScaler(list(self._adapter.parameters.values()), self.model.dtype)
        self._counted: tuple[Sequence[AnyExample], PlainGradient] | None = None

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
            seed: Seed for the batch order, the only source of randomness. With `single_pass`, the task's.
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
        self._loss_scaler.reset()
        optimize = partial(self._optimize, round_number, steps, progress, optimizer, resume, save)
        if self._spec.has_noisy_updates:
            if patients is None:
                raise ValueError("a task with differential privacy needs `patients`")
            private = PrivateGradient(self._context, examples, patients)
            return optimize(lambda _, check: private.compute(check, adds_noise=self._adds_noise))
        plain = PlainGradient(self._context, examples, self._loss_scaler)
        rows = self.model.prepare_training(
            plain.examples, range(len(examples)), steps.total * training.batch_size
        )
        # An inner round continues the batch order of the one before, so an epoch uses each example once.
        order, earlier = seed, 0
        if training.single_pass:
            order, earlier = str(training.seed), (round_number - 1) * steps.total
        stream = infinite_batches(rows, training.batch_size, order)
        batches = list(islice(stream, earlier + steps.start, earlier + steps.stop))
        trained = optimize(
            lambda index, check: plain.compute(batches[index], check, clips=True),
            training.compute_rate_share(len(examples), steps.total),
        )
        if trained.dropped_examples == sum(map(len, batches)):
            plain.expose_fault(list(chain(*batches)))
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
        self._loss_scaler.reset()
        # Every step of a round calls this with the same list, whose labels need to be counted only once.
        if self._counted is None or self._counted[0] is not examples:
            self._counted = examples, PlainGradient(self._context, examples, self._loss_scaler)
        plain, training = self._counted[1], self._spec.training
        round_examples = training.count_steps(len(examples)) * training.batch_size
        rows = self.model.prepare_training(plain.examples, batch, round_examples)
        loss_nats, tokens, dropped = plain.compute(rows, partial(progress, 0, 1), clips=False)
        if dropped == len(rows):
            plain.expose_fault(rows)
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
        private = PrivateGradient(self._context, examples, patients)
        dropped = private.compute(partial(progress, 0, 1), adds_noise=False).dropped
        return TrainedAdapter(self._pop_gradient(), 0.0, 0.0, 0, 0, dropped_examples=dropped)

    def evaluate(
        self,
        adapters: Mapping[str, Tensors | None],
        examples: Sequence[AnyExample],
        progress: ProgressCallback,
        is_pooled: Sequence[bool] | None = None,
    ) -> dict[str, StratumSums]:
        """Return each adapter's summed loss and record count per stratum. See `LossEvaluator.evaluate`."""
        return LossEvaluator(self._context).evaluate(adapters, examples, progress, is_pooled)

    def fit_label_prior(self, adapter: Tensors, shares: Sequence[float]) -> Shift:
        """Return the shift to these frequencies of the labels. See `ModelLoader.fit_label_prior`."""
        return self._kind.fit_label_prior(self.model, adapter, shares) if self._can_hold_prior else {}

    def read_label_prior(self, adapter: Tensors) -> Sequence[float] | None:
        """Return the logits of the mix that an adapter holds. See `ModelLoader.read_label_prior`."""
        return self._kind.read_label_prior(self.model, adapter) if self._can_hold_prior else None

    @property
    def _can_hold_prior(self) -> bool:
        is_frozen = isinstance(self._spec.adapter, Lora) and self._spec.adapter.freeze_a
        return is_frozen or not self._spec.data.tags.generates_text

    def evaluate_per_example(
        self,
        adapters: Mapping[str, Tensors | None],
        examples: Sequence[AnyExample],
        progress: ProgressCallback,
        *,
        separately: bool = False,
    ) -> dict[str, NDArray[np.float64]]:
        """Return each adapter's loss for every example. See `LossEvaluator.evaluate_per_example`."""
        evaluator = LossEvaluator(self._context)
        return evaluator.evaluate_per_example(adapters, examples, progress, separately=separately)

    def score(
        self,
        adapter: Tensors | None,
        examples: Sequence[AnyExample],
        progress: ProgressCallback,
        generate: bool,
    ) -> Sequence[Scores]:
        """Return each example's results for a validation. See `LossEvaluator.score`."""
        return LossEvaluator(self._context).score(adapter, examples, progress, generate)

    def classify(
        self, adapter: Tensors, examples: Sequence[AnyExample], progress: ProgressCallback
    ) -> NDArray[np.float64]:
        """Return each example's probabilities of the labels. See `LossEvaluator.classify`."""
        return LossEvaluator(self._context).classify(adapter, examples, progress)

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
                rows = self.model.prepare_training([example], [0], 0)
                backward = partial(self.model.backward, rows, np.ones(1))
                discard = self._adapter.module.zero_grad
                self.model.budget.accumulate(lambda _: backward(), [rows[0].length], None, discard)
                del reserved
                self._adapter.module.eval().zero_grad(set_to_none=True)
            else:
                LossEvaluator(self._context).evaluate_unguarded(adapter, [example])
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

    def describe_step(self) -> str | None:
        """Return the fast paths that the model uses so far, and why it does not use others."""
        return self.model.describe()

    def measure_peak_bytes(self) -> int:
        """Return the peak memory on the device so far, including any other process that runs the model."""
        return measure_peak_bytes(self.device) + self.model.measure_outside_peak_bytes()

    def with_training(self, training: Training) -> Self:
        """Return a learner for the same loaded model with another batch size, learning rate or schedule."""
        learner = copy.copy(self)
        learner._spec = self._spec.model_copy(update={"training": training})
        learner._counted = None
        return learner

    def with_adapter(self, tensors: Tensors | None) -> torch.nn.Module:
        """Load an adapter (None disables it) and return the model, for example for generation."""
        self._adapter.load(tensors)
        return self._adapter.module

    @property
    def _context(self) -> LearnerContext:
        return LearnerContext(self._kind, self._spec, self.model, self._boundary, self._ranks)

    def _optimize(
        self,
        round_number: int,
        steps: StepRange,
        progress: ProgressCallback,
        earlier: OptimizerState | None,
        resume: TrainingState | None,
        save: SaveCallback | None,
        backward: Callable[[int, Callable[[], None]], StepResult],
        rate_share: float = 1.0,
    ) -> TrainedAdapter:
        """Run the optimizer. `backward` takes a step's index in `steps`, and sets the gradients."""
        training, parameters = self._spec.training, self._adapter.parameters
        # Consecutive, because a saved state relies on the parameters' order.
        groups = groupby(parameters, lambda name: self.model.rate_factors.get(name, 1.0))
        # A private task's optimizer restarts often, so momentum would overweight the first steps' noise.
        optimizer = torch.optim.AdamW(
            [{"params": [parameters[name] for name in names], "factor": factor} for factor, names in groups],
            lr=training.learning_rate,
            betas=(0.0 if self._spec.has_noisy_updates else 0.9, 0.999),
            eps=training.adam_epsilon,
            weight_decay=training.weight_decay,
            fused=all(each.is_cuda for each in parameters.values()),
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
            step = steps.start + index
            for group in optimizer.param_groups:
                # A round must not end with a long step, which Adam takes however small the gradient is.
                left = min(1, 1.5 * (1 - step / max(1, steps.total - 1)))
                group["lr"] = rate_share * rates[index] * group["factor"] ** left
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
        parameters = self._adapter.parameters
        gradients = {
            name: torch.zeros_like(each) if each.grad is None else each.grad
            for name, each in parameters.items()
        }
        self._adapter.module.zero_grad(set_to_none=True)
        return download(gradients)
