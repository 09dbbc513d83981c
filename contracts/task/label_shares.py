"""The parts of a table's adapter that set its mean prediction, and are pooled by the networks' sizes.

A classifier's are the labels' frequencies. They differ between honest networks, so no rule judges them: a
median would drop the one network with many events, and a limit on an update's length would refuse it.

A network's bias takes back the part of its frequencies that its patients' inputs explain (its case mix). So
both are pooled together, as the risks of a patient for whom the other weights add nothing.

Shapes: N networks, S labels.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from statistics import median_low

import numpy as np

from contracts.adapter.manifest import FloatArray, NamedTensor, Tensors
from contracts.aggregation.blocks import Float64Array
from contracts.aggregation.contribution import Contribution, aggregate, aggregate_slices, select_distinct
from contracts.task import TaskSpec
from contracts.task.data import is_builtin_kind

LABEL_SHARES = "label_shares"
"""The tensor's name."""
MIN_SHARE = 2.0**-20
MAX_SIZE_EFFECT = 10
"""Nobody can check a size, so sizes change the odds that the capped weights give by at most this factor."""
MAX_INTERCEPT_CHANGE = 1
"""Likewise for an intercept, which is a log hazard, or is in the target's standard deviations."""
_MAX_BIAS_CHANGE = 8
_SQUARINGS = 20


def without_shares(spec: TaskSpec, parent: Tensors, adapter: Tensors) -> Tensors:
    """Return an adapter with its parent's frequencies, so that they are no part of its update."""
    if not (LABEL_SHARES in parent and spec.training.averages_label_shares):
        return adapter
    return {**adapter, LABEL_SHARES: parent[LABEL_SHARES]}


def aggregate_proposals(
    spec: TaskSpec, parent: Tensors, contributions: Sequence[Contribution]
) -> Iterator[NamedTensor]:
    """Return `aggregate_slices` with the task's rule, but with any frequencies or intercepts pooled."""
    if (bias := _find_bias(parent)) and spec.training.pools_intercepts:
        tensors = aggregate(spec.aggregation, contributions, parent=parent)
        for name in {bias, "baseline.weight"} & parent.keys():
            tensors[name] = _pool_intercept(select_distinct(contributions), name, tensors[name])
        return iter(tensors.items())
    if not (LABEL_SHARES in parent and spec.training.averages_label_shares):
        return aggregate_slices(spec.aggregation, contributions, parent=parent)
    updates = [replace(each, tensors=without_shares(spec, parent, each.tensors)) for each in contributions]
    tensors, distinct = aggregate(spec.aggregation, updates, parent=parent), select_distinct(contributions)
    shares_NS = np.array([each.tensors[LABEL_SHARES] for each in distinct], np.float64).clip(MIN_SHARE, 1)
    if bias and is_builtin_kind(spec.data.kind):
        biases_NS = np.array([each.tensors[bias] for each in distinct], np.float64)
        shares_NS *= _exponentiate((biases_NS - tensors[bias]).clip(-_MAX_BIAS_CHANGE, _MAX_BIAS_CHANGE))
    return iter((tensors | {LABEL_SHARES: _pool(distinct, shares_NS)}).items())


def _find_bias(adapter: Tensors) -> str:
    """Return the name of the last layer's bias. Layer 10 comes after layer 8."""
    return max(
        (name for name in adapter if name.endswith(".bias")), key=lambda name: (len(name), name), default=""
    )


def _list_sizes(contributions: Sequence[Contribution]) -> list[int]:
    median = median_low([each.size for each in contributions if each.size] or [1])
    return [each.size or median for each in contributions]


def _pool_intercept(contributions: Sequence[Contribution], name: str, capped: FloatArray) -> FloatArray:
    if not any(each.size for each in contributions):
        return capped
    sizes = _list_sizes(contributions)
    terms = [
        size * each.tensors[name].astype(np.float64) for each, size in zip(contributions, sizes, strict=True)
    ]
    change = np.cumsum(terms, axis=0)[-1] / sum(sizes) - capped
    return np.asarray(capped + change.clip(-MAX_INTERCEPT_CHANGE, MAX_INTERCEPT_CHANGE), np.float32)


def _exponentiate(values: Float64Array) -> Float64Array:
    """Approximate `exp` by products, because its last bit differs between machines."""
    powers: Float64Array = 1 + values / 2**_SQUARINGS
    for _ in range(_SQUARINGS):
        powers = powers * powers
    return powers


def _pool(contributions: Sequence[Contribution], shares_NS: Float64Array) -> FloatArray:
    """Move from the mean by capped weights towards that by sizes, as far as `MAX_SIZE_EFFECT` allows."""
    capped_S = _average(shares_NS, [max(1, each.weight) for each in contributions])
    sized_S = _average(shares_NS, _list_sizes(contributions))
    changes_S = sized_S / capped_S - 1
    spread = changes_S.max() - MAX_SIZE_EFFECT * changes_S.min()
    step = (MAX_SIZE_EFFECT - 1) / max(spread, MAX_SIZE_EFFECT - 1)
    return np.asarray(capped_S + step * (sized_S - capped_S), np.float32)


def _average(shares_NS: Float64Array, weights: Sequence[int]) -> Float64Array:
    """Normalize each one's frequencies first, so that none can take more than its weight from a label."""
    total_S = 0.0
    for shares_S, weight in zip(shares_NS, weights, strict=True):
        # Unlike `sum`, this adds in a fixed order.
        total_S = total_S + weight * shares_S / shares_S.cumsum()[-1]
    return np.asarray(total_S / sum(weights))
