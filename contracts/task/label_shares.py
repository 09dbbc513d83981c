"""The labels' frequencies in a table's adapter, with `training.averages_label_shares`.

They differ between honest networks, so no rule judges them: a median would drop the one network with many
events, and a limit on an update's length would refuse it. They are pooled by the networks' sizes.

Shapes: S labels.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from statistics import median_low

import numpy as np

from contracts.adapter.manifest import FloatArray, NamedTensor, Tensors
from contracts.aggregation.blocks import Float64Array
from contracts.aggregation.contribution import Contribution, aggregate_slices, select_distinct
from contracts.task import TaskSpec

LABEL_SHARES = "label_shares"
"""The tensor's name."""
MIN_SHARE = 2.0**-20
MAX_SIZE_EFFECT = 10
"""Nobody can check a size, so sizes change the odds that the capped weights give by at most this factor."""


def without_shares(spec: TaskSpec, parent: Tensors, adapter: Tensors) -> Tensors:
    """Return an adapter with its parent's frequencies, so that they are no part of its update."""
    if not (LABEL_SHARES in parent and spec.training.averages_label_shares):
        return adapter
    return {**adapter, LABEL_SHARES: parent[LABEL_SHARES]}


def aggregate_proposals(
    spec: TaskSpec, parent: Tensors, contributions: Sequence[Contribution]
) -> Iterator[NamedTensor]:
    """Return `aggregate_slices` with the task's rule, but with any frequencies pooled."""
    if not (LABEL_SHARES in parent and spec.training.averages_label_shares):
        return aggregate_slices(spec.aggregation, contributions, parent=parent)
    updates = [replace(each, tensors=without_shares(spec, parent, each.tensors)) for each in contributions]
    slices = aggregate_slices(spec.aggregation, updates, parent=parent)
    pooled_S = _pool(select_distinct(contributions))
    return ((name, pooled_S if name == LABEL_SHARES else values) for name, values in slices)


def _pool(contributions: Sequence[Contribution]) -> FloatArray:
    """Move from the mean by capped weights towards that by sizes, as far as `MAX_SIZE_EFFECT` allows."""
    median = median_low([each.size for each in contributions if each.size] or [1])
    capped_S = _average(contributions, [max(1, each.weight) for each in contributions])
    sized_S = _average(contributions, [each.size or median for each in contributions])
    changes_S = sized_S / capped_S - 1
    spread = changes_S.max() - MAX_SIZE_EFFECT * changes_S.min()
    step = (MAX_SIZE_EFFECT - 1) / max(spread, MAX_SIZE_EFFECT - 1)
    return np.asarray(capped_S + step * (sized_S - capped_S), np.float32)


def _average(contributions: Sequence[Contribution], weights: Sequence[int]) -> Float64Array:
    """Normalize each one's frequencies first, so that none can take more than its weight from a label."""
    total_S = 0.0
    for each, weight in zip(contributions, weights, strict=True):
        shares_S = each.tensors[LABEL_SHARES].astype(np.float64).clip(MIN_SHARE, 1)
        # Unlike `sum`, this adds in a fixed order.
        total_S = total_S + weight * shares_S / shares_S.cumsum()[-1]
    return np.asarray(total_S / sum(weights))
