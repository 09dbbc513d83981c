"""Entry point of aggregation: validates the contributions and applies the task's rule.

Shape suffix: N contributions.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from contracts.adapter.manifest import FloatArray, NamedTensor, Tensors
from contracts.adapter.slices import get_layout, join_slices, require_ieee_arithmetic
from contracts.aggregation import inner_products
from contracts.aggregation.blocks import Float64Array, map_slices
from contracts.aggregation.closest_majority import closest_majority
from contracts.aggregation.geometric_median import geometric_median
from contracts.aggregation.inner_products import ordered_sum
from contracts.aggregation.krum import multi_krum
from contracts.aggregation.norm_clipped_mean import norm_clipped_mean
from contracts.aggregation.refit import refit
from contracts.aggregation.spec import (
    AggregationRule,
    ClosestMajority,
    CoordinateMedian,
    GeometricMedian,
    Krum,
    Mean,
    MultiKrum,
    NormClippedMean,
    TrimmedMean,
    WeightedMean,
)
from contracts.aggregation.trimmed_mean import trimmed_mean
from contracts.aggregation.weighted_mean import imputed_mean, weighted_mean
from contracts.errors import InvalidAdapterError

MAX_WEIGHT = 1 << 29
"""Exclusive limit on weights, so that a weight times a float32 is exact in float64."""


@dataclass(frozen=True)
class Contribution:
    """One node's input to an aggregation.

    Attributes:
        node: The node's address.
        digest: The digest of the file that the adapter came from.
        tensors: The adapter's tensors.
        weight: Ignored by unweighted rules. If all weights are 0, they count as equal.
        size: The records that the network states, or 0. No rule reads it.
    """

    node: str
    digest: str
    tensors: Tensors
    weight: int = 1
    size: int = 0


def aggregate(
    rule: AggregationRule, contributions: Sequence[Contribution], *, parent: Tensors
) -> dict[str, FloatArray]:
    """Aggregate the contributions with the task's rule. The result is bit-identical on every machine.

    Contributions with the same digest count once, under the lowest node address and with the smallest of
    their weights. Having fewer than ``rule.min_contributions`` is not an error; each rule documents its
    fallback.

    Args:
        rule: The aggregation rule and its parameters.
        contributions: The adapters to aggregate, in any order.
        parent: The adapter they were trained from. Norms and distances are measured from it.

    Returns:
        Tensors with the names, shapes and dtypes of ``parent``.

    Raises:
        ValueError: There are no contributions, a node contributes twice, or a weight is out of range.
        InvalidAdapterError: Names, shapes or dtypes differ from the parent's, or a contribution or the result
            is not finite.
        FloatingPointModeError: This process does not follow IEEE 754.
    """
    layouts = {name: get_layout(parent, name) for name in parent}
    return join_slices(aggregate_slices(rule, contributions, parent=parent), layouts)


def aggregate_slices(
    rule: AggregationRule, contributions: Sequence[Contribution], *, parent: Tensors
) -> Iterator[NamedTensor]:
    """Aggregate the contributions with the task's rule, and yield the result as ``(name, values)`` pairs.

    A large tensor may come as consecutive flat slices, so that little of the result is in memory at a time.
    The result is bit-identical on every machine. Contributions with the same digest count once.

    Args:
        rule: The aggregation rule and its parameters.
        contributions: The adapters to aggregate, in any order.
        parent: The adapter they were trained from.

    Raises:
        ValueError: There are no contributions, a node contributes twice, or a weight is out of range.
        InvalidAdapterError: Names, shapes or dtypes differ from the parent's, or a value is not finite.
        FloatingPointModeError: This process does not follow IEEE 754.
    """
    require_ieee_arithmetic()
    distinct = select_distinct(contributions)
    if not distinct:
        raise ValueError("nothing to aggregate")
    for contribution in distinct:
        _require_same_layout(contribution.tensors, parent)
    adapters_N = [contribution.tensors for contribution in distinct]
    match rule:
        case CoordinateMedian():
            return map_slices(lambda some_N: trimmed_mean(some_N, len(some_N)), adapters_N)
        case TrimmedMean(trim=trim):
            return map_slices(lambda some_N: trimmed_mean(some_N, trim), adapters_N)
    weights_N = [contribution.weight for contribution in distinct]
    if isinstance(rule, Mean) or not any(weights_N):
        weights_N = [1] * len(distinct)
    if rule.imputes:
        return map_slices(lambda some: imputed_mean(some[0], some[1:], weights_N), [parent, *adapters_N])
    coefficients_N, total = _coefficients(rule, adapters_N, weights_N, parent)
    # With norm clipping, the parent receives the weight that was clipped away.
    shares = [(parent, total - ordered_sum(coefficients_N)), *zip(adapters_N, coefficients_N, strict=True)]
    return _combine(rule, shares, total, parent)


def interpolate_slices(
    rule: AggregationRule, parent: Tensors, adapter: Tensors, step: float
) -> Iterator[NamedTensor]:
    """Yield ``parent + step * (adapter - parent)`` as ``(name, values)`` pairs, in the space of ``rule``.

    Raises:
        InvalidAdapterError: Names, shapes or dtypes differ from the parent's, or a value is not finite.
    """
    _require_same_layout(adapter, parent)
    return _combine(rule, [(parent, 1 - step), (adapter, step)], 1.0, parent)


def compute_gram_matrix(
    rule: AggregationRule, adapters_N: Sequence[Tensors], parent: Tensors
) -> Float64Array:
    """Return the (N, N) inner products of the adapters' updates, in the space of ``rule``."""
    if rule.space == "factors":
        return inner_products.factor_gram_matrix(adapters_N, parent)
    return inner_products.update_gram_matrix(adapters_N, parent)


def _combine(
    rule: AggregationRule, shares: Sequence[tuple[Tensors, float]], total: float, parent: Tensors
) -> Iterator[NamedTensor]:
    points, coefficients = zip(*(share for share in shares if share[1]), strict=True)
    if rule.space == "factors":
        return map_slices(lambda some_N: weighted_mean(some_N, coefficients, total), points)
    return refit(points, [coefficient / total for coefficient in coefficients], parent, rule.ridge_millionths)


def _coefficients(
    rule: Mean | WeightedMean | NormClippedMean | Krum | MultiKrum | GeometricMedian | ClosestMajority,
    adapters_N: Sequence[Tensors],
    weights_N: Sequence[int],
    parent: Tensors,
) -> tuple[list[float], float]:
    """Return the coefficient that the rule gives each contribution, and their sum before any clipping."""
    if isinstance(rule, Mean | WeightedMean):
        return [float(weight) for weight in weights_N], ordered_sum(weights_N)
    products_NN = compute_gram_matrix(rule, adapters_N, parent)
    match rule:
        case NormClippedMean(max_norm_millionths=max_norm_millionths):
            return norm_clipped_mean(products_NN, weights_N, max_norm_millionths), ordered_sum(weights_N)
        case ClosestMajority():
            return closest_majority(products_NN), len(adapters_N) // 2 + 1
        case Krum(byzantine=byzantine):
            return multi_krum(products_NN, [1] * len(adapters_N), byzantine, keep=1), 1
        case MultiKrum(byzantine=byzantine, keep=keep):
            coefficients_N = multi_krum(products_NN, weights_N, byzantine, keep)
            return coefficients_N, ordered_sum(coefficients_N)
        case GeometricMedian():
            return geometric_median(products_NN, weights_N, rule)


def select_distinct(contributions: Sequence[Contribution]) -> list[Contribution]:
    """Sort contributions by node address, and keep the first of each digest, with the smallest weight.

    Raises:
        ValueError: A node contributes twice, or a weight is out of range.
    """
    ordered = sorted(contributions, key=lambda contribution: int(contribution.node, 16))
    nodes = [int(contribution.node, 16) for contribution in ordered]
    if len(set(nodes)) != len(nodes):
        raise ValueError("a node may contribute at most once to an aggregate")
    distinct: dict[str, Contribution] = {}
    for contribution in ordered:
        if not 0 <= contribution.weight < MAX_WEIGHT:
            raise ValueError(f"a weight must be at least 0 and below {MAX_WEIGHT}")
        first = distinct.setdefault(contribution.digest, contribution)
        if contribution.weight < first.weight:
            distinct[contribution.digest] = replace(first, weight=contribution.weight)
    return list(distinct.values())


def _require_same_layout(tensors: Tensors, parent: Tensors) -> None:
    for name in sorted(parent.keys() - tensors.keys()):
        raise InvalidAdapterError(f"tensor {name} is missing in a contribution", "tensor_missing")
    for name in sorted(tensors.keys() - parent.keys()):
        raise InvalidAdapterError(
            f"tensor {name[:80]!r} of a contribution is not in the parent", "tensor_unexpected"
        )
    for name in tensors:
        found, expected = get_layout(tensors, name), get_layout(parent, name)
        if found.shape != expected.shape:
            raise InvalidAdapterError(
                f"tensor {name} has shape {found.shape}, in the parent {expected.shape}", "wrong_shape"
            )
        if found.dtype != expected.dtype:
            raise InvalidAdapterError(
                f"tensor {name} is {found.dtype}, in the parent {expected.dtype}", "wrong_dtype"
            )
