"""The built-in training loop, and evaluation of several adapters on the same examples.

Shapes: B batch size, T sequence length, H hidden size, N target positions, V vocabulary size, S labels.
"""

from __future__ import annotations

import hashlib
import os
import random
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice, product
from pathlib import Path

import numpy as np
import torch

# Preloaded: this import dominates model loading, and a site imports this module while it connects.
import transformers.modeling_utils
from numpy.typing import NDArray
from torch import Tensor

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.task import TaskSpec
from contracts.task.data import get_strata
from contracts.task.training import StepRange
from tier_local.devices import AttnImplementation, select_device
from tier_local.training.activation_cache import ActivationCache, Groups, group_examples
from tier_local.training.adapters import AttachedAdapter, attach
from tier_local.training.adapters.attached import to_numpy
from tier_local.training.adapters.blocks import get_blocks
from tier_local.training.encoding import Batch, Encoder, Example, batches_by_length
from tier_local.training.language_model import LanguageModel, load_model
from tier_local.training.loss_scaling import LossScaler
from tier_local.training.objectives import TargetPositions, build_objective, per_position_loss
from tier_local.training.schedule import compute_learning_rates
from tier_local.training.scoring import StratumSums, clip_losses
from tier_local.training.training_state import (
    CheckpointTimer,
    SaveCallback,
    TrainingState,
    capture_optimizer,
    restore_optimizer,
)

_EVAL_BATCH_TOKENS = 2048
"""Tokens per evaluation batch. Large batches use a GPU well and give packing more to share."""
_LOGITS_CHUNK_SIZE = 64
"""Positions per call of the LM head. With a vocabulary of 250,000, their logits take 64 MB."""
_LENGTH_POOL_BATCHES = 8
"""Number of batches whose shuffled examples are sorted by length together."""
_MIN_CACHED_EPOCHS = 1 / 3
"""Training that covers less of its data in a round would cache mostly activations that it never uses."""
_MAX_GRADIENT_NORM = 1e15
"""A larger gradient counts as diverged. The sum of 4,096 smaller ones has a finite float32 norm."""

ProgressCallback = Callable[[int, int], None]
"""Called with `(done, total)` after every step or batch and before every micro-batch. May raise."""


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
    """Number of completion tokens trained on, counting repetitions."""
    records_per_loss: int
    """Distinct records behind the first or the last loss, whichever has fewer."""
    dropped_examples: int
    """Number of times an example was dropped from a step because its gradient diverged."""


@dataclass(frozen=True, eq=False)
class PerExampleMetrics:
    """One adapter's results for each example, in input order.

    Attributes:
        losses_nats: Unclipped loss, float64 `(B,)`. May be NaN or infinite.
        is_correct: Whether the most likely label, or every most likely token, is the target; bool `(B,)`.
    """

    losses_nats: NDArray[np.float64]
    is_correct: NDArray[np.bool_]


class Learner:
    """Trains and evaluates adapters on one base model, which it loads once.

    Enables PyTorch's deterministic algorithms for the whole process.

    Args:
        model_folder: Local folder of the base model.
        spec: The task.
        encoder: The task's encoder, which provides the label tokens.
        threads: Number of CPU threads for PyTorch.
        device: The device for the model. Default: the first GPU if there is one, else the CPU.
        attn_implementation: How to compute attention. Default: Transformers' choice.
    """

    def __init__(
        self,
        model_folder: Path,
        spec: TaskSpec,
        encoder: Encoder,
        threads: int,
        device: torch.device | None = None,
        attn_implementation: AttnImplementation | None = None,
    ) -> None:
        # cuBLAS is deterministic only with a fixed workspace size, set before its first use.
        os.environ.setdefault("CUBLAS_WORKSPACE_CONFIG", ":4096:8")
        os.environ.setdefault("FLASH_ATTENTION_DETERMINISTIC", "1")
        torch.set_num_threads(threads)
        torch.use_deterministic_algorithms(True)
        self.device = device or select_device("auto")
        self._spec = spec
        self._objective = build_objective(encoder)
        model, self._adapter = self._load(model_folder, self.device, attn_implementation)
        self._model = LanguageModel(model, self._adapter.module)
        self._model.enable_packing()
        self._activations = self._create_cache(list(get_blocks(model))[: self._adapter.first_block])
        self._training_groups: Groups | None = None
        self._loss_scaler = LossScaler(list(self._adapter.parameters.values()), model.dtype)

    def train(
        self,
        parent: Tensors,
        examples: Sequence[Example],
        seed: str,
        round_number: int,
        progress: ProgressCallback,
        steps: StepRange | None = None,
        *,
        resume: TrainingState | None = None,
        save: SaveCallback | None = None,
    ) -> TrainedAdapter:
        """Train an adapter with AdamW, from fresh optimizer state. Equal arguments give identical weights.

        An example whose gradient diverges is dropped and training continues, because a failure would reveal
        that such a record exists.

        Args:
            parent: The adapter to start from.
            examples: The training examples.
            seed: Seed for the batch order, the only source of randomness.
            round_number: The round, from 1. Sets the position in the learning rate schedule.
            progress: Called with `(steps done, total steps)`, counted over the whole round.
            steps: The part of the round to train. Default: all of it.
            resume: A checkpoint from a call with the same other arguments. Its steps are not repeated, and
                the result is identical.
            save: Called with a checkpoint between steps, so rarely that it takes about 2 % of the time.
        """
        training = self._spec.training
        if steps is None:
            total = training.count_steps(len(examples))
            steps = StepRange(0, total, total)
        self._adapter.load(parent)
        self._loss_scaler.reset()
        parameters = list(self._adapter.parameters.values())
        optimizer = torch.optim.AdamW(
            parameters, lr=training.learning_rate, weight_decay=training.weight_decay
        )
        rows = [self._objective.training_row(example) for example in examples]
        self._training_groups = group_examples(rows) if self._should_cache(len(rows), steps.total) else None
        # An inner round continues the batch order of the one before, so an epoch uses each example once.
        batches = islice(infinite_batches(rows, training.batch_size, seed), steps.start, None)
        quarter = max(1, len(steps) // 4)
        first_rows: set[Example] = set()
        last_rows: set[Example] = set()
        if resume is not None:
            restore_optimizer(resume, self._adapter.parameters, optimizer)
            self._loss_scaler.load_state_dict(resume.loss_scaler)
        past = resume or TrainingState()
        losses, trained_tokens, dropped = list(past.losses_nats), past.trained_tokens, past.dropped_examples
        timer = CheckpointTimer(sum(each.nbytes for each in parameters))

        def capture() -> TrainingState:
            state = capture_optimizer(self._adapter.parameters, optimizer)
            state.loss_scaler, state.losses_nats = self._loss_scaler.state_dict(), losses.copy()
            state.trained_tokens, state.dropped_examples = trained_tokens, dropped
            return state

        # Gradient checkpointing is active only in training mode. Dropout is off, so the mode changes nothing
        # else.
        self._adapter.module.train(training.gradient_checkpointing)
        for step, rate in enumerate(compute_learning_rates(training, round_number, steps), steps.start):
            batch = next(batches)
            if step < steps.start + quarter:
                first_rows.update(batch)
            if step >= steps.stop - quarter:
                last_rows.update(batch)
            if step < steps.start + len(past.losses_nats):
                continue
            for group in optimizer.param_groups:
                group["lr"] = rate
            optimizer.zero_grad(set_to_none=True)
            loss_nats, tokens, diverged = self._backward(batch, partial(progress, step, steps.total))
            torch.nn.utils.clip_grad_norm_(parameters, training.max_grad_norm)
            optimizer.step()
            losses.append(loss_nats)
            dropped += diverged
            trained_tokens += tokens
            if save is not None and step + 1 < steps.stop:
                timer.save_if_due(lambda: save(capture()))
            progress(step + 1, steps.total)
        self._adapter.module.eval()
        # Free the gradients and Adam moments, which are three times the adapter's size.
        optimizer.zero_grad(set_to_none=True)
        optimizer.state.clear()
        return TrainedAdapter(
            tensors=self._adapter.extract(),
            first_loss_nats=float(np.mean(losses[:quarter])),
            last_loss_nats=float(np.mean(losses[-quarter:])),
            trained_tokens=trained_tokens,
            records_per_loss=min(len(first_rows), len(last_rows)),
            dropped_examples=dropped,
        )

    def compute_gradient(
        self, adapter: Tensors, examples: Sequence[Example], batch: Sequence[int], progress: ProgressCallback
    ) -> TrainedAdapter:
        """Compute the unclipped gradient of one batch's mean loss per target token, without taking a step.

        As in `train`, an example whose gradient diverges is dropped.

        Args:
            adapter: The adapter at which to compute the gradient.
            examples: All training examples, which determine the groups of the activation cache.
            batch: The indices of the batch's examples.
            progress: Called with `(0, 1)` before every micro-batch.

        Returns:
            The gradient in `tensors`, as float32 arrays with the adapter's names and shapes.
        """
        self._adapter.load(adapter)
        self._loss_scaler.reset()
        self._adapter.module.train(self._spec.training.gradient_checkpointing)
        is_cached = self._should_cache(len(examples), self._spec.training.count_steps(len(examples)))
        needed = range(len(examples)) if is_cached else batch
        rows = {index: self._objective.training_row(examples[index]) for index in needed}
        self._training_groups = group_examples(list(rows.values())) if is_cached else None
        loss_nats, tokens, dropped = self._backward([rows[index] for index in batch], partial(progress, 0, 1))
        self._adapter.module.eval()
        gradient = {}
        for name, parameter in self._adapter.parameters.items():
            gradient[name] = to_numpy(
                torch.zeros_like(parameter) if parameter.grad is None else parameter.grad
            )
            parameter.grad = None
        return TrainedAdapter(
            tensors=gradient,
            first_loss_nats=loss_nats,
            last_loss_nats=loss_nats,
            trained_tokens=tokens,
            records_per_loss=len(set(batch)),
            dropped_examples=dropped,
        )

    def evaluate(
        self,
        adapters: Mapping[str, Tensors | None],
        examples: Sequence[Example],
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
        sums = {}
        for name, metrics in self.evaluate_per_example(adapters, examples, progress).items():
            losses_B = metrics.losses_nats.copy()
            # A NaN spreads through attention to all records of a pack, so each of them is evaluated alone.
            if suspects := np.flatnonzero(~np.isfinite(losses_B)).tolist():
                retried = self.evaluate_per_example(
                    {name: adapters[name]},
                    [examples[index] for index in suspects],
                    lambda *_: progress(len(examples), len(examples)),
                    separately=True,
                )
                losses_B[suspects] = retried[name].losses_nats
            sums[name] = StratumSums.from_losses(
                losses_B, strata_B, is_pooled_B, len(get_strata(self._spec.data))
            )
        return sums

    def evaluate_per_example(
        self,
        adapters: Mapping[str, Tensors | None],
        examples: Sequence[Example],
        progress: ProgressCallback,
        *,
        separately: bool = False,
    ) -> dict[str, PerExampleMetrics]:
        """Evaluate adapters and return each one's loss and correctness for every example.

        Args:
            adapters: The adapters by name; None is the plain base model.
            examples: At least one example.
            progress: Called between batches.
            separately: Never put two examples into one batch.
        """
        rows = [row for example in examples for row in self._objective.evaluation_rows(example)]
        rows_per_example = len(rows) // len(examples)
        metrics = {name: _MetricAccumulator(len(rows)) for name in adapters}
        done, loaded = 0, None
        with torch.inference_mode():
            # With cached activations, all adapters use a batch's before they can be evicted. Otherwise, load
            # each adapter once instead of once per batch.
            groups = [[name] for name in adapters] if self._activations is None else [list(adapters)]
            part = rows_per_example if separately else len(rows)
            batches = (
                ([start + index for index in indices], batch)
                for start in range(0, len(rows), part)
                for indices, batch in batches_by_length(
                    rows[start : start + part], _EVAL_BATCH_TOKENS, rows_per_example
                )
            )
            for group, (indices, batch) in product(groups, batches):
                for name in group:
                    if name != loaded:
                        self._adapter.load(adapters[name])
                        loaded = name
                    hidden_BTH = (
                        self._model.hidden_states(self._input_ids(batch))
                        if self._activations is None
                        else self._activations.hidden_states([rows[index] for index in indices])
                    )
                    self._accumulate(
                        metrics[name], indices, hidden_BTH, self._objective.target_positions(batch)
                    )
                done += len(indices) * len(group)
                progress(done * len(examples) // (len(rows) * len(adapters)), len(examples))
        strata = np.array([example.stratum for example in examples])
        return {
            name: accumulator.per_example(rows_per_example, strata) for name, accumulator in metrics.items()
        }

    def with_adapter(self, tensors: Tensors | None) -> torch.nn.Module:
        """Load an adapter (None disables it) and return the model, for example for generation."""
        self._adapter.load(tensors)
        return self._adapter.module

    def _backward(
        self, batch: Sequence[Example], check_cancelled: Callable[[], None]
    ) -> tuple[float, int, int]:
        """Set the gradients of a step; return its mean clipped loss, target tokens and dropped examples."""
        tokens = len(self._objective.target_positions(Batch.collate(batch)).targets)
        losses_B, dropped = self._compute_gradients(batch, tokens, check_cancelled), 0
        if _has_diverged(list(self._adapter.parameters.values())):
            losses_B = self._recompute_without_diverging(batch, tokens, check_cancelled)
            dropped = int(np.isnan(losses_B).sum())
        return float(clip_losses(losses_B).mean()), tokens, dropped

    def _compute_gradients(
        self, examples: Sequence[Example], step_tokens: int, check_cancelled: Callable[[], None]
    ) -> NDArray[np.float64]:
        """Set the gradients to those of the examples, with loss scaling in float16; return each loss."""
        return self._loss_scaler.compute_gradients(
            partial(self._add_gradients, examples, step_tokens, check_cancelled)
        )

    def _add_gradients(
        self,
        examples: Sequence[Example],
        step_tokens: int,
        check_cancelled: Callable[[], None],
        loss_scale: float,
    ) -> NDArray[np.float64]:
        """Accumulate the examples' gradients, and return each example's mean loss per target token.

        The loss is divided by `step_tokens`, so every token weighs the same in any micro-batch.
        `check_cancelled` runs before each micro-batch, because a task may request steps that take hours.
        """
        micro_batch_size = self._spec.training.micro_batch_size or len(examples)
        losses = []
        for start in range(0, len(examples), micro_batch_size):
            check_cancelled()
            rows = examples[start : start + micro_batch_size]
            batch = Batch.collate(rows)
            target_positions = self._objective.target_positions(batch)
            hidden_BTH = (
                self._model.hidden_states(self._input_ids(batch))
                if self._activations is None or self._training_groups is None
                else self._activations.hidden_states(rows, self._training_groups)
            )
            hidden_NH = _gather(hidden_BTH, target_positions)
            # Backpropagate through the LM head chunk by chunk into this leaf, then once through the decoder.
            leaf_NH = hidden_NH.detach().requires_grad_()
            token_losses = []
            for chunk_NH, chunk_targets_N in _chunks(leaf_NH, self._targets(target_positions)):
                losses_N = per_position_loss(self._scores(chunk_NH), chunk_targets_N)
                (losses_N.sum() * loss_scale / step_tokens).backward()  # type: ignore[no-untyped-call]
                token_losses.append(losses_N.detach().double().cpu().numpy())
            hidden_NH.backward(leaf_NH.grad)  # type: ignore[no-untyped-call]
            losses.append(
                np.bincount(target_positions.rows, np.concatenate(token_losses))
                / np.bincount(target_positions.rows)
            )
        return np.concatenate(losses)

    def _recompute_without_diverging(
        self, examples: Sequence[Example], step_tokens: int, check_cancelled: Callable[[], None]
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

    def _create_cache(self, frozen_blocks: Sequence[torch.nn.Module]) -> ActivationCache | None:
        """Return a cache for the blocks below the adapter; None if there are none or it is inexact."""
        cache = ActivationCache(self._model, frozen_blocks, self.device)
        return cache if frozen_blocks and cache.is_exact() else None

    def _should_cache(self, examples: int, round_steps: int) -> bool:
        """Return whether caching the training examples' activations would save time.

        The choice affects rounding, so it must not depend on what the cache holds.
        """
        return (
            self._activations is not None
            and self._activations.can_hold(examples * self._spec.data.max_tokens)
            and round_steps * self._spec.training.batch_size >= _MIN_CACHED_EPOCHS * examples
        )

    def _scores(self, hidden_NH: Tensor) -> Tensor:
        return self._objective.select_logits(self._model.logits(hidden_NH, self._objective.scored_tokens))

    def _accumulate(
        self,
        metrics: _MetricAccumulator,
        indices: Sequence[int],
        hidden_BTH: Tensor,
        target_positions: TargetPositions,
    ) -> None:
        hidden_NH = _gather(hidden_BTH, target_positions)
        losses, correct = [], []
        for chunk_NH, chunk_targets_N in _chunks(hidden_NH, self._targets(target_positions)):
            scores_N = self._scores(chunk_NH)
            losses.append(per_position_loss(scores_N, chunk_targets_N).double().cpu().numpy())
            correct.append((scores_N.argmax(dim=1) == chunk_targets_N).cpu().numpy())
        metrics.add(np.array(indices)[target_positions.rows], np.concatenate(losses), np.concatenate(correct))

    def _load(
        self, folder: Path, device: torch.device, attn_implementation: AttnImplementation | None
    ) -> tuple[transformers.PreTrainedModel, AttachedAdapter]:
        model = load_model(folder, self._spec.base_model.precision, device, attn_implementation)
        if self._spec.training.gradient_checkpointing:
            model.activation_checkpointing_enable({"use_reentrant": False})
        return model, attach(model, self._spec.adapter)

    def _input_ids(self, batch: Batch) -> Tensor:
        return torch.from_numpy(batch.input_ids).to(self.device)

    def _targets(self, target_positions: TargetPositions) -> Tensor:
        return torch.from_numpy(target_positions.targets).to(self.device)


class _MetricAccumulator:
    """One adapter's totals per row: loss in nats, target tokens, and correctly predicted tokens."""

    def __init__(self, rows: int) -> None:
        self._nats = np.zeros(rows)
        self._input_ids = np.zeros(rows, dtype=np.int64)
        self._correct = np.zeros(rows, dtype=np.int64)

    def add(
        self, rows_N: NDArray[np.int64], losses_N: NDArray[np.float64], correct_N: NDArray[np.bool_]
    ) -> None:
        np.add.at(self._nats, rows_N, losses_N)
        np.add.at(self._input_ids, rows_N, 1)
        np.add.at(self._correct, rows_N, correct_N)

    def per_example(self, rows_per_example: int, strata: NDArray[np.int64]) -> PerExampleMetrics:
        """Reduce rows to examples. With one row per label, take a softmax over the rows' scores."""
        if rows_per_example == 1:
            losses, correct = self._nats / self._input_ids, self._correct == self._input_ids
        else:
            scores_BS = -self._nats.reshape(-1, rows_per_example)
            best_B1 = scores_BS.max(axis=1, keepdims=True)
            total_B = np.log(np.exp(scores_BS - best_B1).sum(axis=1)) + best_B1[:, 0]
            losses = total_B - scores_BS[np.arange(len(strata)), strata]
            correct = scores_BS.argmax(axis=1) == strata
        return PerExampleMetrics(losses, correct)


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


def infinite_batches(examples: Sequence[Example], batch_size: int, seed: str) -> Iterator[Sequence[Example]]:
    """Yield shuffled batches forever, using every example once per epoch.

    Examples of similar length are batched together to reduce padding; the order of batches stays random.

    Args:
        examples: The examples to draw from.
        batch_size: Examples per batch, capped at `len(examples)`.
        seed: Seed for shuffling.
    """
    order = random.Random(seed)
    pending: list[Example] = []
    batch_size = min(batch_size, len(examples))
    while True:
        # What is left of an epoch is less than a batch. Complete that batch before starting on the next.
        is_between_epochs = 0 < len(pending) < batch_size
        if len(pending) < batch_size:
            pending += order.sample(examples, len(examples))
        # Keep the pool within one epoch, or sorting would put repeats of an example into one batch.
        pool_batches = 1 if is_between_epochs else min(_LENGTH_POOL_BATCHES, len(pending) // batch_size)
        pool_size = batch_size * pool_batches
        pool = sorted(pending[:pool_size], key=lambda example: len(example.input_ids))
        pending = pending[pool_size:]
        starts = range(0, pool_size, batch_size)
        for start in order.sample(starts, len(starts)):
            yield pool[start : start + batch_size]


def _has_diverged(parameters: Sequence[Tensor]) -> bool:
    norm = torch.nn.utils.get_total_norm([each.grad for each in parameters if each.grad is not None])
    # Negated so that NaN counts as diverged.
    return not float(norm) <= _MAX_GRADIENT_NORM


def _gather(hidden_BTH: Tensor, target_positions: TargetPositions) -> Tensor:
    rows = torch.from_numpy(target_positions.rows).to(hidden_BTH.device)
    positions = torch.from_numpy(target_positions.positions).to(hidden_BTH.device)
    return hidden_BTH[rows, positions]


def _chunks(hidden_NH: Tensor, targets_N: Tensor) -> Iterator[tuple[Tensor, Tensor]]:
    """Split the positions into chunks whose logits take little memory."""
    for start in range(0, len(targets_N), _LOGITS_CHUNK_SIZE):
        yield hidden_NH[start : start + _LOGITS_CHUNK_SIZE], targets_N[start : start + _LOGITS_CHUNK_SIZE]
