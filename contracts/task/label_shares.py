"""The parts of an adapter that set its mean prediction, and are pooled by the members' sizes.

The members are a task's networks, or a network's hospitals.

A table's classifier holds the labels' frequencies. They differ between honest members, so no rule judges
them: a median would drop the one with many events, and a limit on an update's length would refuse it.

A member's bias takes back the part of its frequencies that its patients' inputs explain (its case mix). So
the pooled bias is the one that gives the mean risks of a patient for whom the other weights add nothing.

Other models have an intercept: B's first column, or the last layer's bias with the means of its rows.

Shapes: N members, S labels, O outputs of a layer, I its inputs.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import groupby
from operator import itemgetter
from statistics import median_low
from typing import NamedTuple

import numpy as np

from contracts.adapter.manifest import FloatArray, NamedTensor, Tensors
from contracts.adapter.slices import get_layout, join_slices
from contracts.aggregation.blocks import Float64Array
from contracts.aggregation.contribution import Contribution, aggregate_slices, select_distinct
from contracts.task import TaskSpec
from contracts.task.label_correction import fill_sizes

LABEL_SHARES = "label_shares"
"""The tensor's name."""
LORA_B = ".lora_B.weight"
"""Ends the name of a matrix whose first column is an intercept, with `training.pools_intercepts`."""
MIN_SHARE = 2.0**-20
MAX_SIZE_EFFECT = 10
"""Nobody can check a size, so sizes change the odds that the capped weights give by at most this factor."""
MAX_INTERCEPT_CHANGE = 1
"""Likewise for a bias, which is a logit or a log hazard, or is in the target's standard deviations."""
_MAX_BIAS_CHANGE = 8
_SQUARINGS = 20


class SizedAdapter(NamedTuple):
    """A network's or a hospital's adapter, its capped weight, and its stated size or 0."""

    tensors: Tensors
    weight: int
    size: int


_Pooler = Callable[[FloatArray], FloatArray]
"""Takes a tensor of the aggregate by capped weights."""


def without_shares(spec: TaskSpec, parent: Tensors, adapter: Tensors) -> Tensors:
    """Return an adapter with its parent's frequencies, so that they are no part of its update."""
    if not (LABEL_SHARES in parent and spec.training.averages_label_shares):
        return adapter
    return {**adapter, LABEL_SHARES: parent[LABEL_SHARES]}


def aggregate_proposals(
    spec: TaskSpec, parent: Tensors, contributions: Sequence[Contribution]
) -> Iterator[NamedTensor]:
    """Return `aggregate_slices` with the task's rule, but with any frequencies or intercepts pooled."""
    updates = [replace(each, tensors=without_shares(spec, parent, each.tensors)) for each in contributions]
    members = [SizedAdapter(each.tensors, each.weight, each.size) for each in select_distinct(contributions)]
    return pool_by_size(spec, parent, aggregate_slices(spec.aggregation, updates, parent=parent), members)


def pool_by_size(
    spec: TaskSpec, parent: Tensors, capped: Iterable[NamedTensor], members: Sequence[SizedAdapter]
) -> Iterator[NamedTensor]:
    """Yield the slices of an aggregate by capped weights, with the members' frequencies or intercepts."""
    poolers = _select_poolers(spec, parent, members)
    for name, slices in groupby(capped, itemgetter(0)):
        if name in poolers:
            yield name, poolers[name](join_slices(slices, {name: get_layout(parent, name)})[name])
        else:
            yield from slices


def _select_poolers(spec: TaskSpec, parent: Tensors, members: Sequence[SizedAdapter]) -> dict[str, _Pooler]:
    if spec.training.averages_label_shares and LABEL_SHARES in parent:
        shares_NS = np.array([each.tensors[LABEL_SHARES] for each in members], np.float64).clip(MIN_SHARE, 1)
        bias = _find_bias(spec, parent)
        return {
            LABEL_SHARES: lambda _: _pool(members, shares_NS),
            bias: partial(_pool_case_mix, members, bias, shares_NS),
        }
    if not (spec.training.pools_intercepts and any(each.size for each in members)):
        return {}
    if spec.data.tags.generates_text:
        return {
            name: partial(_pool_rows, members, name, parent, 1) for name in parent if name.endswith(LORA_B)
        }
    bias = _find_bias(spec, parent)
    poolers: dict[str, _Pooler] = {
        name: partial(_pool_intercept, members, name) for name in (bias, "baseline.weight")
    }
    weight = f"{bias.removesuffix('bias')}weight"
    # After a hidden layer, the inputs are mostly positive, so a row's mean shifts all patients alike.
    matrices = [name for name in parent if name.endswith(".weight") and name not in poolers]
    if weight in matrices and len(matrices) > 1 and len(shape := get_layout(parent, weight).shape) == 2:
        poolers[weight] = partial(_pool_rows, members, weight, parent, shape[1])
    return poolers


def _find_bias(spec: TaskSpec, adapter: Tensors) -> str:
    """Return the name of the last bias with one value per output, or "". Layer 10 comes after layer 8."""
    shape = (len(spec.data.labels) if spec.data.labels else 1,)
    names = (name for name in adapter if name.endswith(".bias") and get_layout(adapter, name).shape == shape)
    return max(names, key=lambda name: (len(name), name), default="")


def _pool_case_mix(
    members: Sequence[SizedAdapter], name: str, shares_NS: Float64Array, capped_S: FloatArray
) -> FloatArray:
    changes_NS = np.array([each.tensors[name] for each in members], np.float64) - capped_S
    risks_NS = shares_NS * _exponentiate(changes_NS.clip(-_MAX_BIAS_CHANGE, _MAX_BIAS_CHANGE))
    ratios_S = _pool(members, risks_NS).astype(np.float64) / _pool(members, shares_NS)
    return np.asarray(capped_S + _take_logarithm(ratios_S), np.float32)


def _average_by_size(
    members: Sequence[SizedAdapter], values: Sequence[FloatArray | Float64Array]
) -> Float64Array:
    sizes = fill_sizes([each.size for each in members])
    terms = [size * each.astype(np.float64) for each, size in zip(values, sizes, strict=True)]
    return np.asarray(np.cumsum(terms, axis=0)[-1] / sum(sizes))


def _pool_intercept(members: Sequence[SizedAdapter], name: str, capped: FloatArray) -> FloatArray:
    change = _average_by_size(members, [each.tensors[name] for each in members]) - capped
    return np.asarray(capped + change.clip(-MAX_INTERCEPT_CHANGE, MAX_INTERCEPT_CHANGE), np.float32)


def _pool_rows(
    members: Sequence[SizedAdapter], name: str, parent: Tensors, columns: int, capped_OI: FloatArray
) -> FloatArray:
    """Pool each row's mean over its first columns. It has no unit, so the median update limits the change."""

    def average(matrix_OI: FloatArray) -> Float64Array:
        return np.cumsum(matrix_OI[:, :columns], axis=1, dtype=np.float64)[:, -1] / columns

    means_NO, start_O = [average(each.tensors[name]) for each in members], average(parent[name])
    limit = median_low(_compute_length(each - start_O) for each in means_NO)
    change_O = _average_by_size(members, means_NO) - average(capped_OI)
    length, pooled_OI = _compute_length(change_O), capped_OI.copy()
    pooled_OI[:, :columns] += (change_O * (limit / length) if length > limit else change_O)[:, None]
    return pooled_OI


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
    sized_S = _average(shares_NS, fill_sizes([each.size for each in members]))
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
