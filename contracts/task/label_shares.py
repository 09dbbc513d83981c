"""The parts of an adapter that set its mean prediction, and are pooled by the members' sizes.

The members are a task's networks, or a network's hospitals.

A table's classifier holds the labels' frequencies. They differ between honest members, so no rule judges
them: a median would drop the one with many events, and a limit on an update's length would refuse it.

A member's bias takes back the part of its frequencies that its patients' inputs explain (its case mix). So
the pooled bias is the one that gives the mean risks of a patient for whom the other weights add nothing.

Shapes: N members, S labels.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import replace
from statistics import median_low
from typing import NamedTuple

import numpy as np

from contracts.adapter.manifest import FloatArray, NamedTensor, Tensors
from contracts.aggregation.blocks import Float64Array
from contracts.aggregation.contribution import Contribution, aggregate, aggregate_slices, select_distinct
from contracts.task import TaskSpec

LABEL_SHARES = "label_shares"
"""The tensor's name."""
LORA_B = ".lora_B.weight"
"""Ends the name of a matrix whose first column is an intercept, with `training.pools_intercepts`."""
MIN_SHARE = 2.0**-20
MAX_SIZE_EFFECT = 10
"""Nobody can check a size, so sizes change the odds that the capped weights give by at most this factor."""
MAX_INTERCEPT_CHANGE = 1
"""Likewise for an intercept, which is a log hazard, or is in the target's standard deviations."""
_MAX_BIAS_CHANGE = 8
_SQUARINGS = 20


class SizedAdapter(NamedTuple):
    """A network's or a hospital's adapter, its capped weight, and its stated size or 0."""

    tensors: Tensors
    weight: int
    size: int


def without_shares(spec: TaskSpec, parent: Tensors, adapter: Tensors) -> Tensors:
    """Return an adapter with its parent's frequencies, so that they are no part of its update."""
    if not (LABEL_SHARES in parent and spec.training.averages_label_shares):
        return adapter
    return {**adapter, LABEL_SHARES: parent[LABEL_SHARES]}


def aggregate_proposals(
    spec: TaskSpec, parent: Tensors, contributions: Sequence[Contribution]
) -> Iterator[NamedTensor]:
    """Return `aggregate_slices` with the task's rule, but with any frequencies or intercepts pooled."""
    if not pools_by_size(spec):
        return aggregate_slices(spec.aggregation, contributions, parent=parent)
    updates = [replace(each, tensors=without_shares(spec, parent, each.tensors)) for each in contributions]
    members = [SizedAdapter(each.tensors, each.weight, each.size) for each in select_distinct(contributions)]
    return pool_by_size(spec, parent, aggregate(spec.aggregation, updates, parent=parent), members)


def pools_by_size(spec: TaskSpec) -> bool:
    """Return whether `pool_by_size` can change a task's adapters."""
    return spec.training.pools_intercepts or spec.training.averages_label_shares


def pool_by_size(
    spec: TaskSpec, parent: Tensors, capped: Tensors, members: Sequence[SizedAdapter]
) -> Iterator[NamedTensor]:
    """Return the tensors of an aggregate by capped weights, with the members' frequencies or intercepts."""
    bias, pooled = _find_bias(parent), {}
    if spec.training.averages_label_shares and LABEL_SHARES in parent:
        shares_NS = np.array([each.tensors[LABEL_SHARES] for each in members], np.float64).clip(MIN_SHARE, 1)
        pooled[LABEL_SHARES] = _pool(members, shares_NS)
        if bias:
            changes_NS = np.array([each.tensors[bias] for each in members], np.float64) - capped[bias]
            risks_NS = shares_NS * _exponentiate(changes_NS.clip(-_MAX_BIAS_CHANGE, _MAX_BIAS_CHANGE))
            ratios_S = _pool(members, risks_NS).astype(np.float64) / pooled[LABEL_SHARES]
            pooled[bias] = np.asarray(capped[bias] + _take_logarithm(ratios_S), np.float32)
    if spec.training.pools_intercepts and any(each.size for each in members):
        for name in parent:
            if name.endswith(LORA_B):
                pooled[name] = _pool_first_column(members, name, parent[name], capped[name])
            elif name in (bias, "baseline.weight"):
                pooled[name] = _pool_intercept(members, name, capped[name])
    return iter({**capped, **pooled}.items())


def _find_bias(adapter: Tensors) -> str:
    """Return the name of the last layer's bias. Layer 10 comes after layer 8."""
    return max(
        (name for name in adapter if name.endswith(".bias")), key=lambda name: (len(name), name), default=""
    )


def _list_sizes(members: Sequence[SizedAdapter]) -> list[int]:
    median = median_low([each.size for each in members if each.size] or [1])
    return [each.size or median for each in members]


def _average_by_size(members: Sequence[SizedAdapter], values: Sequence[FloatArray]) -> Float64Array:
    sizes = _list_sizes(members)
    terms = [size * each.astype(np.float64) for each, size in zip(values, sizes, strict=True)]
    return np.asarray(np.cumsum(terms, axis=0)[-1] / sum(sizes))


def _pool_intercept(members: Sequence[SizedAdapter], name: str, capped: FloatArray) -> FloatArray:
    change = _average_by_size(members, [each.tensors[name] for each in members]) - capped
    return np.asarray(capped + change.clip(-MAX_INTERCEPT_CHANGE, MAX_INTERCEPT_CHANGE), np.float32)


def _pool_first_column(
    members: Sequence[SizedAdapter], name: str, parent: FloatArray, capped: FloatArray
) -> FloatArray:
    """Pool the column of B that acts as a bias. It has no unit, so the median update limits the change."""
    columns, pooled = [each.tensors[name][:, 0] for each in members], capped.copy()
    limit = median_low(_compute_length(each.astype(np.float64) - parent[:, 0]) for each in columns)
    change = _average_by_size(members, columns) - capped[:, 0]
    length = _compute_length(change)
    pooled[:, 0] = capped[:, 0] + (change * (limit / length) if length > limit else change)
    return pooled


def _compute_length(values: Float64Array) -> float:
    return math.sqrt(np.cumsum(values * values)[-1])


def _exponentiate(values: Float64Array) -> Float64Array:
    """Approximate `exp` by products, because its last bit differs between machines."""
    powers: Float64Array = 1 + values / 2**_SQUARINGS
    for _ in range(_SQUARINGS):
        powers = powers * powers
    return powers


def _take_logarithm(values: Float64Array) -> Float64Array:
    """Invert `_exponentiate` by square roots, which are exact on every machine."""
    for _ in range(_SQUARINGS):
        values = np.sqrt(values)
    return np.asarray((values - 1) * 2**_SQUARINGS)


def _pool(members: Sequence[SizedAdapter], shares_NS: Float64Array) -> FloatArray:
    """Move from the mean by capped weights towards that by sizes, as far as `MAX_SIZE_EFFECT` allows."""
    capped_S = _average(shares_NS, [max(1, each.weight) for each in members])
    sized_S = _average(shares_NS, _list_sizes(members))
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
