"""Logit adjustment (arXiv:2007.07314), so that a site does not erase the labels that it lacks.

If a task states a mix of labels, the shared model predicts for that. A site adds offsets to the logits, which
turn that mix into its own. Otherwise the model learns the sites' mix, and trains without its absent labels.

Shapes: B examples, S labels.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from contracts.task import TaskSpec
from contracts.task.data import get_label_shares
from tier_local.common.devices import upload
from tier_local.common.errors import InvalidInputError
from tier_local.learning.training.error_boundary import ErrorBoundary
from tier_local.learning.training.task_model import AnyExample, ExampleT, ModelLoader
from tier_local.privacy.noise import Patients, sample_gaussian, sample_patients

if TYPE_CHECKING:
    from torch import Tensor

MASKED = -1e4
"""Gives a probability of exactly 0. Unlike -inf, it keeps a loss finite that multiplies by one-hot labels."""
_PSEUDOCOUNT = 0.5


def compute_offsets(
    kind: ModelLoader[Any],
    examples: Sequence[AnyExample],
    *,
    mask: bool = False,
    boundary: ErrorBoundary | None = None,
) -> NDArray[np.float64] | None:
    """Return the log of each label's observed over its expected count, `(S,)`; None if there are no labels.

    If the task states no mix of labels, only the absent ones get an offset.

    Args:
        kind: The task's kind.
        examples: A site's examples.
        mask: Leave absent labels out of the softmax, as training must: Adam scales up the smallest gradient.
            Otherwise they become unlikely but stay possible, so a new patient with one has a finite loss.
        boundary: Leaves out the examples whose labels the kind fails to count. Default: raise its error.
    """
    if (counts_S := _count_labels(kind, examples, boundary or ErrorBoundary(is_strict=True))) is None:
        return None
    if (shares := get_label_shares(kind.data)) is None:
        expected_S = np.where(counts_S > 0, counts_S, counts_S.mean())
    else:
        expected_S = counts_S.sum() * np.array(shares)
    offsets_S = np.log((counts_S + _PSEUDOCOUNT) / (expected_S + _PSEUDOCOUNT))
    return np.where(mask & (counts_S == 0), MASKED, offsets_S)


def _count_labels(
    kind: ModelLoader[Any], examples: Sequence[AnyExample], boundary: ErrorBoundary
) -> NDArray[np.int64] | None:
    # In a list, because the kind may return None too.
    if result := boundary.attempt("counting labels", lambda: [kind.count_labels(examples)]):
        return result[0]
    if not (middle := len(examples) // 2):
        return None
    halves = (_count_labels(kind, half, boundary) for half in (examples[:middle], examples[middle:]))
    counted = [each for each in halves if each is not None]
    return np.sum(counted, axis=0) if counted else None


def draw_counts(
    spec: TaskSpec, examples: Sequence[AnyExample], patients: Patients, *, adds_noise: bool = True
) -> NDArray[np.float64] | None:
    """Return a private task's noisy counts of patients by label, `(S,)`; None if it pays for none.

    The task's ε covers one call. A count may be negative.
    """
    if spec.privacy is None or (std := spec.privacy.label_noise_multiplier) is None:
        return None
    counts_S = sample_gaussian(len(spec.data.labels or ["all"]), std if adds_noise else 0.0)
    # One record of each patient, so the sensitivity is 1.
    for (index,) in sample_patients(patients, rate=1, max_records=1):
        counts_S[examples[index].stratum if spec.data.labels else 0] += 1
    return counts_S.round()


def derive_offsets(spec: TaskSpec, counts_S: NDArray[np.float64] | None) -> NDArray[np.float64] | None:
    """Return the offsets for a result of `draw_counts`, `(S,)`; None if the task states no mix of labels.

    Noise hides whether a label is absent or rare, so none is masked, and more noise shrinks them towards 0.
    """
    if counts_S is None or spec.privacy is None or (shares := get_label_shares(spec.data)) is None:
        return None
    counts_S, pseudocount = (
        counts_S.clip(min=0),
        max(_PSEUDOCOUNT, (spec.privacy.label_noise_multiplier or 0) / 2),
    )
    return np.asarray(np.log((counts_S + pseudocount) / (counts_S.sum() * np.array(shares) + pseudocount)))


def with_offsets(
    examples: Sequence[ExampleT], offsets_S: NDArray[np.float64] | None, scale: float = 1.0
) -> list[ExampleT]:
    """Return examples whose losses and predictions include the offsets. None leaves them as they are.

    A recalibrated model's logits are first multiplied by `scale`, which is not for training.
    """
    if offsets_S is None:
        return list(examples)
    return [replace(each, label_offsets=offsets_S, logit_scale=scale) for each in examples]  # type: ignore[type-var]


def adjust_logits(logits: Tensor, examples: Sequence[AnyExample]) -> Tensor:
    """Scale logits, `(B, ..., S)`, and add the examples' offsets. Either all or none of them have offsets."""
    offsets = [each.label_offsets for each in examples if each.label_offsets is not None]
    if not offsets:
        return logits
    if logits.ndim < 2 or logits.shape[-1] != len(offsets[0]):
        raise InvalidInputError("a classifier's outputs must have one logit per label in the last dimension")
    shape = len(examples), *[1] * (logits.ndim - 2), logits.shape[-1]
    if (scale := examples[0].logit_scale) != 1:
        logits = scale * logits
    return logits + upload(np.stack(offsets), logits.device).to(logits.dtype).reshape(shape)
