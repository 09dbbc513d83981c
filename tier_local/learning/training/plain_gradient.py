"""The gradient of a step without differential privacy: that of a batch's mean loss per target token.

The host waits for the device once in a step, when it reads the losses and the gradient's norm together.

Shapes: B examples, W windows, S strata.
"""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor
from torch.nn.utils import clip_grad_norm_, clip_grads_with_norm_, get_total_norm

from tier_local.common.devices import upload
from tier_local.learning.training.context import LearnerContext, StepResult
from tier_local.learning.training.label_offsets import compute_offsets, with_offsets
from tier_local.learning.training.loss_scaling import LossScaler
from tier_local.learning.training.scoring import clip_losses, compute_training_weights
from tier_local.learning.training.task_model import AnyExample, average_windows

_MAX_GRADIENT_NORM = 1e15
"""A larger gradient counts as diverged. The sum of 4,096 smaller ones has a finite float32 norm."""


class PlainGradient:
    """Computes the gradients of batches from one data set, and drops the examples that make them diverge.

    Args:
        context: The learner's model and task.
        examples: All training examples, which determine the labels' offsets and the strata's weights.
        loss_scaler: Scales the loss in float16.

    Attributes:
        examples: The examples with their labels' offsets.
    """

    def __init__(
        self, context: LearnerContext, examples: Sequence[AnyExample], loss_scaler: LossScaler
    ) -> None:
        self._context, self._model, self._loss_scaler = context, context.model, loss_scaler
        self._parameters = list(context.model.adapter.parameters.values())
        strata_B = np.array([example.stratum for example in examples], dtype=np.int64)
        self._weights_S = compute_training_weights(strata_B, context.spec.data.loss_weights)
        # Through exact counts, one patient would change all others' gradients, which ε does not cover.
        if not context.spec.isolates_patients and all(each.label_offsets is None for each in examples):
            offsets_S = compute_offsets(context.kind, examples, mask=True, boundary=context.boundary)
            examples = with_offsets(examples, offsets_S)
        self.examples = examples

    def compute(
        self, batch: Sequence[AnyExample], before_pass: Callable[[], None], *, clips: bool
    ) -> StepResult:
        """Set the parameters' gradients to those of a batch.

        Args:
            batch: Examples from `TaskModel.prepare_training`.
            before_pass: Called before each pass, because a task may request steps that take hours. May raise.
            clips: Whether to limit the gradient's norm to the task's `max_grad_norm`.
        """
        tokens, dropped = self._model.count_targets(batch), 0
        # A fixed limit would cancel the extra weight of a batch that holds a rare stratum.
        max_norm = self._context.spec.training.max_grad_norm * self._weigh(batch).mean() if clips else None
        if (losses_B := self._compute_if_finite(batch, tokens, before_pass, max_norm)) is None:
            losses_B = self._recompute_without_diverging(batch, tokens, before_pass)
            dropped = int(np.isnan(losses_B).sum())
            if max_norm is not None:
                clip_grad_norm_(self._parameters, max_norm)
        return StepResult(float(clip_losses(losses_B).mean()), tokens, dropped)

    def expose_fault(self, dropped: Sequence[AnyExample]) -> None:
        """Raise the model's error, after all of these examples were dropped."""
        split = self._context.kind.split_example
        self._context.expose_fault(
            dropped, lambda rows: self._model.backward(split(rows[0])[:1], np.zeros(1))
        )

    def _compute_if_finite(
        self,
        examples: Sequence[AnyExample],
        step_tokens: int,
        before_pass: Callable[[], None],
        max_norm: float | None = None,
    ) -> NDArray[np.float64] | None:
        """Set the gradients to those of the examples; return each loss, or None if the gradient diverges."""
        context = self._context
        parts = context.boundary.attempt(
            "a gradient", lambda: list(map(context.kind.split_example, examples))
        )
        # Only one of the ranks may have run out of memory.
        if context.ranks.sum(torch.tensor([float(parts is None)])) or parts is None:
            return None
        windows = list(chain(*parts))
        losses_W = self._loss_scaler.compute_gradients(
            partial(self._add_gradients, windows, step_tokens, before_pass)
        )
        norm = get_total_norm([each.grad for each in self._parameters if each.grad is not None])
        # Queued before the wait, so that the device has work while the host goes through the parameters.
        if max_norm is not None:
            clip_grads_with_norm_(self._parameters, max_norm, norm)
        results = torch.cat([upload(norm, losses_W.device).double()[None], losses_W]).cpu().numpy()
        # Negated so that NaN counts as diverged.
        if not results[0] <= _MAX_GRADIENT_NORM:
            return None
        targets_W = [self._model.count_targets([each]) for each in windows]
        return average_windows(results[1:], targets_W, list(map(len, parts)))

    def _add_gradients(
        self, windows: Sequence[AnyExample], step_tokens: int, before_pass: Callable[[], None], scale: float
    ) -> Tensor:
        """Accumulate the gradients over all ranks, and return each window's mean loss per target token.

        The loss is divided by `step_tokens`, so every token weighs the same in any pass and on any rank. The
        ranks meet only after all passes, so each can reduce its token budget on its own.
        """
        ranks, max_rows = self._context.ranks, self._context.spec.training.micro_batch_size
        own = ranks.select_share(range(len(windows)))
        share = [windows[index] for index in own]
        # Counted first: afterwards, the ranks with more passes would be waiting for this one's shards.
        passes = self._model.budget.split([each.length for each in share], max_rows)
        padding_passes = ranks.count_padding_passes(len(passes))
        losses_W = self._parameters[0].new_zeros(len(windows), dtype=torch.float64)
        if own:
            losses = self._run_passes(share, step_tokens, before_pass, scale)
            losses_W[own[0] : own[-1] + 1] = upload(losses, losses_W.device)
        for _ in range(padding_passes):
            self._run_passes(windows[:1], step_tokens, before_pass, 0.0)
        ranks.sum_gradients(self._parameters)
        return ranks.sum(losses_W)

    def _run_passes(
        self, windows: Sequence[AnyExample], step_tokens: int, before_pass: Callable[[], None], scale: float
    ) -> Tensor:
        model, boundary = self._model, self._context.boundary
        before_pass = boundary.exempt(before_pass)

        def backward(rows: slice) -> Tensor:
            before_pass()
            return model.backward(windows[rows], self._weigh(windows[rows]) * scale / step_tokens)

        accumulate = partial(
            model.budget.accumulate,
            backward,
            [each.length for each in windows],
            self._context.spec.training.micro_batch_size,
            model.adapter.module.zero_grad,
        )
        if (losses := boundary.attempt("a gradient", accumulate)) is not None:
            return torch.cat(losses)
        # NaN reaches all ranks with the sum of the gradients, so they look for the cause together.
        parameter = model.adapter.list_trainable()[0]
        parameter.grad = torch.full_like(parameter, np.nan)
        return torch.full((len(windows),), np.nan, dtype=torch.float64)

    def _recompute_without_diverging(
        self, examples: Sequence[AnyExample], step_tokens: int, before_pass: Callable[[], None]
    ) -> NDArray[np.float64]:
        """Recompute the gradients without the diverging examples; return each loss, NaN if it diverged."""
        totals = [torch.zeros_like(parameter) for parameter in self._parameters]
        losses_B = np.full(len(examples), np.nan)
        for index, example in enumerate(examples):
            if (losses := self._compute_if_finite([example], step_tokens, before_pass)) is None:
                continue
            losses_B[index] = losses[0]
            for total, parameter in zip(totals, self._parameters, strict=True):
                if parameter.grad is not None:
                    total.add_(parameter.grad)
        for total, parameter in zip(totals, self._parameters, strict=True):
            parameter.grad = total
        return losses_B

    def _weigh(self, examples: Sequence[AnyExample]) -> NDArray[np.float64]:
        return self._weights_S[[example.stratum for example in examples]]
