"""The gradient of a DP-SGD step (arXiv:1607.00133), with the patient as the unit (arXiv:2407.07737).

A patient's contribution must depend on no other patient. By default each one therefore gets passes of their
own, which is correct for every model, adapter and precision. Patients are batched where a model has
`shared_passes`, or else `per_example_layers`, which take single examples of the same length.

The host waits for the device once, for the number of patients who counted as zero.

Shapes: B patients in a pass, S labels.
"""

import math
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import zip_longest
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor, nn
from torch.linalg import vector_norm

from tier_local.common.devices import upload
from tier_local.learning.training.error_boundary import ErrorBoundary
from tier_local.learning.training.loss_scaling import LossScaler
from tier_local.learning.training.task_model import AnyExample, Gradients, TaskModel
from tier_local.privacy.noise import sample_gaussian, sample_index

_MAX_PER_EXAMPLE_BYTES = 256 << 20
_NOISE_BLOCK_SIZE = 1 << 18
_MAX_ERROR, _INTERCEPT_SHARE = 10, 0.6
"""An intercept's gradient is clipped at this many standard deviations, and gets this share of the norm."""


class _ClippedSum:
    """Adds up patients' clipped gradients in float32. One that is not finite counts as zero."""

    def __init__(self, model: TaskModel[Any], clip_norm: float) -> None:
        self._model, self._clip_norm, self._parameters = model, clip_norm, model.adapter.list_trainable()
        self._total = self._parameters[0].new_zeros(sum(each.numel() for each in self._parameters))
        self._diverged = self._total.new_zeros((), dtype=torch.int64)

    def add(self, gradients: Gradients) -> None:
        tensors, count = gradients.tensors, len(gradients.losses_B)
        if self._model.intercept is not None:
            tensors = _clip_apart(self._model, tensors, self._clip_norm)
        # Row by row, because a float32 norm over millions of values comes out too small.
        row_norms = [vector_norm(each, dim=-1, dtype=torch.float32).reshape(count, -1) for each in tensors]
        norms_B = torch.cat(row_norms, dim=1).square().sum(dim=1).sqrt()
        self._diverged += (~norms_B.isfinite()).sum()
        factors_B = _compute_factors(self._model, gradients, norms_B, self._clip_norm)
        totals = self._total.split_with_sizes([each[0].numel() for each in tensors])
        for total, each in zip(totals, tensors, strict=True):
            total.add_(factors_B @ each.nan_to_num_(0, 0, 0).reshape(count, -1).float())

    def finish(self) -> int:
        """Make the sum the parameters' gradient, and return the number of patients who counted as zero."""
        totals = self._total.split_with_sizes([each.numel() for each in self._parameters])
        for parameter, total in zip(self._parameters, totals, strict=True):
            parameter.grad = total.view_as(parameter)
        return int(self._diverged)


def sum_clipped_gradients(
    model: TaskModel[Any],
    patients: Sequence[Sequence[AnyExample]],
    clip_norm: float,
    micro_batch_size: int,
    before_pass: Callable[[], None],
    boundary: ErrorBoundary,
    split: Callable[[AnyExample], Sequence[AnyExample]] = lambda example: [example],
) -> int:
    """Set the model's gradients to the sum of the patients' clipped gradients.

    A patient's loss is the mean over their target tokens or examples. A gradient that fails or is not finite
    counts as zero. Every trainable parameter gets a gradient, even an unused one, which would otherwise show.

    Args:
        model: The model, after `prepare_training`.
        patients: The examples of each sampled patient. There may be none.
        clip_norm: The limit on the L2 norm of a patient's gradient, over all parameters together.
        micro_batch_size: The most examples in one pass.
        before_pass: Called before each forward and backward pass. May raise.
        boundary: Catches the errors in a patient's passes.
        split: Returns an example's windows. That can exhaust the memory, so it runs within the boundary.

    Returns:
        The number of patients who counted as zero.
    """
    total, dropped, before_pass = _ClippedSum(model, clip_norm), 0, boundary.exempt(before_pass)
    patients = _add_shared_passes(model, patients, total, before_pass, boundary, split)
    groups = deque(_group_patients(model, patients, micro_batch_size))
    while groups:
        group = groups.popleft()
        if model.shared_pass_rows and len(group[0]) == 1 and model.can_share_pass(group[0][0]):
            examples = [example for (example,) in group]
            compute = partial(_compute_in_random_rows, model, examples, model.shared_pass_rows, before_pass)
        elif len(group) == 1:
            compute = partial(_compute_alone, model, group[0], split, micro_batch_size, before_pass)
        else:
            examples = [example for (example,) in group]
            compute = partial(_compute_in_shared_passes, model, examples, before_pass)
        if (result := boundary.attempt("a gradient", compute)) is None:
            if len(group) == 1:
                dropped += 1
            else:
                # One patient's error must not silence those who shared the pass.
                groups.extend([patient] for patient in group)
            continue
        total.add(result)
    return dropped + total.finish()


def draw_noise(parameters: Sequence[Tensor], std: float) -> Iterator[Callable[[], NDArray[np.float64]]]:
    """Yield a function for each block of the parameters' values, which draws its Gaussian noise."""
    for parameter in parameters:
        for start in range(0, parameter.numel(), _NOISE_BLOCK_SIZE):
            yield partial(sample_gaussian, min(_NOISE_BLOCK_SIZE, parameter.numel() - start), std)


def add_noise(parameters: Sequence[Tensor], draws: Iterable[Callable[[], NDArray[np.float64]]]) -> None:
    """Add the noise from `draw_noise` to every value of the parameters' gradients."""
    gradients = (each.grad.view(-1) for each in parameters if each.grad is not None)
    blocks = (block for each in gradients for block in torch.split(each, _NOISE_BLOCK_SIZE))
    for block, draw in zip(blocks, draws, strict=True):
        # Rounding a float64 sum discards the low bits that can betray its terms (Mironov 2012).
        block.copy_(block.double() + upload(draw(), block.device))


def _add_shared_passes(
    model: TaskModel[Any],
    patients: Sequence[Sequence[AnyExample]],
    total: _ClippedSum,
    before_pass: Callable[[], None],
    boundary: ErrorBoundary,
    split: Callable[[AnyExample], Sequence[AnyExample]],
) -> Sequence[Sequence[AnyExample]]:
    """Add the patients that the model's `shared_passes` take, and return the others."""
    if (passes := model.shared_passes) is None:
        return patients

    def admit(patient: Sequence[AnyExample]) -> Sequence[AnyExample] | None:
        windows = [window for each in patient for window in split(each)]
        return windows if passes.accepts(windows) else None

    # A patient's error recurs in their own pass, and is reported there.
    admitted = [ErrorBoundary().attempt("a gradient", partial(admit, each)) for each in patients]
    others = [patient for patient, windows in zip(patients, admitted, strict=True) if not windows]
    sharing = list(filter(None, admitted))
    for indices in passes.plan(sharing):
        before_pass()
        group = [sharing[index] for index in indices]
        # No record can make a pass of fixed shape fail, but another process can take the GPU's memory.
        if (result := boundary.attempt("a gradient", partial(passes.compute, group))) is None:
            others += group
        else:
            total.add(result)
        del result
    return others


def _clip_apart(model: TaskModel[Any], gradients: Sequence[Tensor], clip_norm: float) -> list[Tensor]:
    """Clip a regression's intercept and its other weights separately, to a joint norm of `clip_norm`.

    Clipping shortens large errors, which on a skewed target are all on one side. One number bears much more
    noise than the rest, so the intercept can spare them, and keeps the mean prediction right.
    """
    pairs = [
        (each is model.intercept, x)
        for each, x in zip(model.adapter.list_trainable(), gradients, strict=True)
    ]
    # A plugin's model may have a weight without dimensions, or no weight but the intercept.
    rest = [(0 * each if is_bias else each).reshape(len(each), -1) for is_bias, each in pairs]
    norms_B = vector_norm(torch.cat(rest, dim=1), dim=1)
    factors_B = (math.sqrt(1 - _INTERCEPT_SHARE**2) * clip_norm / norms_B).clamp(max=1)
    return [
        (each / _MAX_ERROR).clamp(-1, 1) * _INTERCEPT_SHARE * clip_norm
        if is_bias
        else torch.einsum("b,b...->b...", factors_B, each)
        for is_bias, each in pairs
    ]


def _compute_factors(
    model: TaskModel[Any], gradients: Gradients, norms_B: Tensor, clip_norm: float
) -> Tensor:
    """Return the factor that gives each patient's gradient a norm of at most `clip_norm`."""
    if model.calibrated_bias is not None:
        errors_B = _read_errors(model, gradients.tensors, norms_B)
    elif model.error_per_nat is not None:
        # For a classifier, 1 - p(label). With two labels of one token each, that is the same error.
        errors_B = -torch.expm1(-model.error_per_nat * gradients.losses_B.to(norms_B))
    else:
        return (clip_norm / norms_B).clamp(max=1).nan_to_num(0)
    # The norm is proportional to the error, so the factor does not depend on the label, and rare labels keep
    # their weight. Its own limit matters only if the norm underflows.
    return clip_norm * (errors_B.clamp(0, 1) / norms_B).clamp(max=1).nan_to_num(0)


def _read_errors(model: TaskModel[Any], gradients: Sequence[Tensor], norms_B: Tensor) -> Tensor:
    """Return ‖probabilities - label‖ / √2, from the gradient of the logits' bias."""
    pairs = list(zip(model.adapter.list_trainable(), gradients, strict=True))
    errors_BS = next(gradient for parameter, gradient in pairs if parameter is model.calibrated_bias)
    errors_B: Tensor = vector_norm(errors_BS, dim=1) / math.sqrt(2)
    if model.baseline_hazards is not None:
        # Only the rest is proportional. With the whole norm, early events would outweigh late ones.
        rest = [each.flatten(1) for parameter, each in pairs if parameter is not model.baseline_hazards]
        errors_B = errors_B / vector_norm(torch.cat(rest, dim=1), dim=1) * norms_B
    return errors_B


def _group_patients(
    model: TaskModel[Any], patients: Sequence[Sequence[AnyExample]], micro_batch_size: int
) -> Iterator[Sequence[Sequence[AnyExample]]]:
    # With padding, an adapter that overflows on the padding token would let one long record silence others.
    by_length = defaultdict(list)
    for patient in patients:
        if len(patient) == 1 and model.can_share_pass(patient[0]):
            by_length[patient[0].length].append(patient)
        else:
            yield [patient]
    gradient_bytes = sum(each.nbytes for each in model.adapter.list_trainable())
    size = max(1, min(micro_batch_size, _MAX_PER_EXAMPLE_BYTES // gradient_bytes))
    for similar in by_length.values():
        yield from (similar[start : start + size] for start in range(0, len(similar), size))


def _compute_alone(
    model: TaskModel[Any],
    whole_examples: Sequence[AnyExample],
    split: Callable[[AnyExample], Sequence[AnyExample]],
    micro_batch_size: int,
    before_pass: Callable[[], None],
) -> Gradients:
    """Return one patient's gradient."""
    examples = [window for each in whole_examples for window in split(each)]
    parameters, targets = model.adapter.list_trainable(), model.count_targets(examples)
    budget, lengths = model.budget, [each.length for each in examples]

    def run_pass(loss_scale: float, rows: slice) -> Tensor:
        before_pass()
        return model.backward(examples[rows], np.full(len(examples[rows]), loss_scale / targets))

    def backward(loss_scale: float) -> Tensor:
        discard = model.adapter.module.zero_grad
        losses = budget.accumulate(partial(run_pass, loss_scale), lengths, micro_batch_size, discard)
        return torch.cat(losses)

    # A new scaler, so that one patient's overflow does not change the precision for the next.
    with budget.isolate():
        losses = LossScaler(parameters, model.dtype).compute_gradients(backward)
    tensors = [(torch.zeros_like(each) if each.grad is None else each.grad)[None] for each in parameters]
    return Gradients(tensors, losses.mean()[None] * targets / len(examples))


def _compute_in_shared_passes(
    model: TaskModel[Any], examples: Sequence[AnyExample], before_pass: Callable[[], None]
) -> Gradients:
    """Return the examples' gradients from as few passes as the token budget allows."""

    def run_pass(rows: slice) -> Gradients:
        before_pass()
        return _compute_together(model, examples[rows])

    passes = [each for _, each in model.budget.copy().map(run_pass, [each.length for each in examples])]
    return _join(passes)


def _compute_in_random_rows(
    model: TaskModel[Any], examples: Sequence[AnyExample], rows: int, before_pass: Callable[[], None]
) -> Gradients:
    """Return the examples' gradients in random order, from passes of a fixed size.

    A matrix product rounds differently in each row and at each size, and a crafted parent can amplify that.
    So each example draws its own row, instead of taking the one that the others leave.
    """
    queues: list[list[AnyExample]] = [[] for _ in range(rows)]
    for example in examples:
        queues[sample_index(rows)].append(example)
    passes = []
    for batch in zip_longest(*queues):
        before_pass()
        gradients = _compute_together(model, [examples[0] if each is None else each for each in batch])
        rows_used = np.flatnonzero([each is not None for each in batch])
        used = upload(rows_used, gradients.losses_B.device)
        passes.append(Gradients([each[used] for each in gradients.tensors], gradients.losses_B[used]))
    return _join(passes)


def _join(parts: Sequence[Gradients]) -> Gradients:
    if len(parts) == 1:
        return parts[0]
    tensors = [torch.cat(each) for each in zip(*(part.tensors for part in parts), strict=True)]
    return Gradients(tensors, torch.cat([part.losses_B for part in parts]))


def _compute_together(model: TaskModel[Any], examples: Sequence[AnyExample]) -> Gradients:
    """Return each example's gradient from one pass."""
    from opacus.grad_sample import GradSampleModule

    samplers = GradSampleModule.GRAD_SAMPLERS
    gradients: dict[Tensor, Tensor] = {}

    def on_backward(layer: nn.Module, inputs: Tensor, backprops: Tensor) -> None:
        gradients.update(
            samplers[nn.Linear if isinstance(layer, nn.Linear) else type(layer)](layer, [inputs], backprops)
        )

    def on_forward(layer: nn.Module, args: tuple[Tensor], output: Tensor) -> None:
        rows = args[0].shape[: -1 if isinstance(layer, nn.Linear) else 1]
        if rows not in ((len(examples),), (len(examples), examples[0].length)):
            raise RuntimeError("a layer did not get one row per example, so patients cannot be clipped")
        output.register_hook(partial(on_backward, layer, args[0].detach()))  # type: ignore[no-untyped-call]

    with ExitStack() as stack:
        stack.enter_context(model.separate_rows())
        for layer in model.per_example_layers:
            stack.enter_context(layer.register_forward_hook(on_forward))
        targets_B = np.array([model.count_targets([each]) for each in examples])
        losses_B = model.backward(examples, 1 / targets_B)
    tensors = [gradients[each] for each in model.adapter.list_trainable()]
    return Gradients(tensors, losses_B * upload(targets_B, losses_B.device))
