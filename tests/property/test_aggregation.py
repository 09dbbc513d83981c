"""Property tests that compare each aggregation rule with a naive reference implementation."""

import math
from fractions import Fraction
from itertools import compress, pairwise
from typing import Any

import numpy as np
import pytest
from hypothesis import assume, given
from hypothesis import strategies as st
from hypothesis.extra import numpy as hnp
from numpy.typing import NDArray
from pydantic import TypeAdapter

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.aggregation import Contribution, aggregate
from contracts.aggregation.inner_products import factor_gram_matrix, pairwise_sum, squared_distances
from contracts.aggregation.sorting import comparators
from contracts.aggregation.spec import AggregationRule

RULES = TypeAdapter[AggregationRule](AggregationRule)
ALL_RULES: list[dict[str, Any]] = [
    {"rule": "mean"},
    {"rule": "weighted_mean"},
    {"rule": "coordinate_median"},
    {"rule": "trimmed_mean", "trim": 1},
    {"rule": "trimmed_mean", "trim": 3},
    {"rule": "norm_clipped_mean", "max_norm_millionths": 2_500_000},
    {"rule": "krum", "byzantine": 1},
    {"rule": "multi_krum", "byzantine": 1, "keep": 2},
    {"rule": "geometric_median", "iterations": 4, "smoothing_millionths": 10},
]
SHAPES = {"a": (2, 3), "b": (5,)}


def run_rule(
    rule: dict[str, Any], contributions: list[Contribution], parent: Tensors
) -> dict[str, FloatArray]:
    return aggregate(RULES.validate_python(rule), contributions, parent=parent)


def arrays(dtype: str, numbers: st.SearchStrategy[float]) -> st.SearchStrategy[Tensors]:
    return st.fixed_dictionaries(
        {name: hnp.arrays(dtype, shape, elements=numbers) for name, shape in SHAPES.items()}
    )


@st.composite
def cases(
    draw: st.DrawFn, numbers: st.SearchStrategy[float] | None = None
) -> tuple[list[Contribution], Tensors]:
    """Generate contributions sorted by node, their weights, and a parent."""
    dtype = draw(st.sampled_from(["float32", "float16"]))
    width = 32 if dtype == "float32" else 16
    any_number = st.floats(allow_nan=False, allow_infinity=False, width=width)
    tensors = arrays(dtype, any_number if numbers is None else numbers)
    contributions = [
        Contribution(f"0x{n + 1:040x}", f"digest {n}", draw(tensors), draw(st.integers(0, 8_000_000)))
        for n in range(draw(st.integers(1, 7)))
    ]
    return contributions, draw(tensors)


SMALL = st.integers(-64, 64).map(float)
"""Values whose sums, squares and products are exact, so that rounding cannot break ties."""


def values_by_element(contributions: list[Contribution], name: str) -> list[list[float]]:
    """For each element of a tensor, the contributions' values in order."""
    rows = [c.tensors[name].ravel().tolist() for c in contributions]
    return [list(values) for values in zip(*rows, strict=True)]


def flatten(tensors: Tensors) -> NDArray[np.float64]:
    return np.concatenate([tensors[name].astype(np.float64).ravel() for name in sorted(tensors)])


def cast(values: list[float], like: FloatArray) -> bytes:
    """Cast the values to the tensor's dtype and normalise negative zeros."""
    with np.errstate(over="ignore"):
        result = np.array(values, dtype=np.float64).astype(like.dtype) + like.dtype.type(0)
    assume(bool(np.isfinite(result).all()))
    return result.tobytes()


@given(case=cases(), random=st.randoms(use_true_random=False))
def test_rules_do_not_depend_on_contribution_order(
    case: tuple[list[Contribution], Tensors], random: Any
) -> None:
    contributions, parent = case
    shuffled = list(contributions)
    random.shuffle(shuffled)
    for rule in ALL_RULES:
        expected, result = run_rule(rule, contributions, parent), run_rule(rule, shuffled, parent)
        for name, shape in SHAPES.items():
            assert result[name].tobytes() == expected[name].tobytes(), rule
            assert (result[name].shape, result[name].dtype) == (shape, parent[name].dtype)
            assert not np.signbit(result[name][result[name] == 0]).any(), rule


@given(case=cases(), copies=st.integers(1, 6))
def test_identical_contributions_aggregate_to_themselves(
    case: tuple[list[Contribution], Tensors], copies: int
) -> None:
    """Holds for copies of one digest, and for equal values under different digests."""
    original = case[0][0].tensors
    for digests in (["same"] * copies, [f"digest {n}" for n in range(copies)]):
        same = [Contribution(f"0x{n + 1:040x}", digest, original) for n, digest in enumerate(digests)]
        for rule in ALL_RULES:
            result = run_rule(rule, same, original)
            for name in SHAPES:
                np.testing.assert_array_equal(result[name], original[name], err_msg=str(rule))


@given(cases())
def test_means_match_a_pure_python_reference(case: tuple[list[Contribution], Tensors]) -> None:
    contributions, parent = case
    weights = [float(c.weight) for c in contributions]
    if not any(weights):
        weights = [1.0] * len(weights)
    for name, like in parent.items():
        plain, weighted = [], []
        for values, old in zip(values_by_element(contributions, name), like.ravel().tolist(), strict=True):
            total = weighted_total = 0.0
            for value, weight in zip(values, weights, strict=True):
                total += value
                weighted_total += weight * value
                # The product of a weight and a float32 is exact.
                assert Fraction(weight * value) == Fraction(weight) * Fraction(value)
            plain.append(total / len(values))
            changes = [value - old for value in compress(values, weights) if value != old]
            if len({each > 0 for each in changes}) == 1:
                unchanged_weight = sum(compress(weights, (value == old for value in values)))
                weighted_total += unchanged_weight * min(changes, key=abs)
            weighted.append(weighted_total / sum(weights))
        assert run_rule({"rule": "mean"}, contributions, parent)[name].tobytes() == cast(plain, like)
        assert run_rule({"rule": "weighted_mean"}, contributions, parent)[name].tobytes() == cast(
            weighted, like
        )


@given(cases(), st.integers(1, 7))
def test_median_and_trimmed_mean_match_a_sorting_reference(
    case: tuple[list[Contribution], Tensors], trim: int
) -> None:
    contributions, parent = case
    count = len(contributions)
    trimmed = min(trim, (count - 1) // 2)
    for name, like in parent.items():
        medians, means = [], []
        for values in values_by_element(contributions, name):
            ordered = sorted(values)
            medians.append((0.0 + ordered[(count - 1) // 2] + ordered[count // 2]) / 2)
            total = 0.0
            for value in ordered[trimmed : count - trimmed]:
                total += value
            means.append(total / (count - 2 * trimmed))
        median = run_rule({"rule": "coordinate_median"}, contributions, parent)[name]
        assert median.tobytes() == cast(medians, like)
        np.testing.assert_array_equal(
            median,
            np.median([c.tensors[name].astype(np.float64) for c in contributions], axis=0).astype(like.dtype),
        )
        result = run_rule({"rule": "trimmed_mean", "trim": trim}, contributions, parent)[name]
        assert result.tobytes() == cast(means, like)


@given(cases(SMALL), st.integers(0, 3), st.integers(1, 7))
def test_krum_and_multi_krum_match_exact_arithmetic(
    case: tuple[list[Contribution], Tensors], byzantine: int, keep: int
) -> None:
    contributions, parent = case
    vectors = [[Fraction(float(x)) for x in flatten(c.tensors)] for c in contributions]
    count = len(vectors)
    scores = []
    for i, x in enumerate(vectors):
        distances = sorted(
            sum((a - b) ** 2 for a, b in zip(x, y, strict=True)) for j, y in enumerate(vectors) if j != i
        )
        scores.append(sum(distances[: max(1, count - byzantine - 2)]))
    ranked = sorted(range(count), key=lambda i: (scores[i], i))
    best = run_rule({"rule": "krum", "byzantine": byzantine}, contributions, parent)
    kept = sorted(ranked[: max(1, min(keep, count - byzantine))])
    several = run_rule(
        {"rule": "multi_krum", "byzantine": byzantine, "keep": keep, "weights": "size"},
        contributions,
        parent,
    )
    unlike_all = {name: values + 0.5 for name, values in parent.items()}
    expected = run_rule({"rule": "weighted_mean"}, [contributions[i] for i in kept], unlike_all)
    for name in SHAPES:
        np.testing.assert_array_equal(best[name], contributions[ranked[0]].tensors[name])
        assert several[name].tobytes() == expected[name].tobytes()


@given(cases(st.floats(-100, 100, width=16)), st.integers(1, 2_000_000_000))
def test_norm_clipped_mean_matches_the_formula(
    case: tuple[list[Contribution], Tensors], max_norm_millionths: int
) -> None:
    contributions, parent = case
    rule = {"rule": "norm_clipped_mean", "max_norm_millionths": max_norm_millionths}
    max_norm, centre = max_norm_millionths / 1e6, flatten(parent)
    weights = np.array([c.weight for c in contributions], dtype=np.float64)
    weights = weights if weights.any() else np.ones(len(weights))
    updates = [flatten(c.tensors) - centre for c in contributions]
    scales = [1 if not u.any() else min(1.0, max_norm / float(np.linalg.norm(u))) for u in updates]
    moved = sum(w * s * u for w, s, u in zip(weights, scales, updates, strict=True)) / weights.sum()
    result = run_rule(rule, contributions, parent)
    relative = 1e-6 if parent["a"].dtype == np.float32 else 1e-3
    np.testing.assert_allclose(flatten(result), centre + moved, rtol=relative, atol=100 * relative)
    # The aggregate update's norm is within the clip norm, whatever the inputs' norms.
    assert float(np.linalg.norm(moved)) <= max_norm * (1 + 1e-9)


@given(cases(st.floats(-100, 100, width=16)), st.integers(1, 6))
def test_geometric_median_matches_the_formula(
    case: tuple[list[Contribution], Tensors], iterations: int
) -> None:
    contributions, parent = case
    smoothing_millionths = 1000
    rule = {
        "rule": "geometric_median",
        "iterations": iterations,
        "smoothing_millionths": smoothing_millionths,
    }
    points = np.stack([flatten(c.tensors) for c in contributions])
    weights = np.array([c.weight for c in contributions], dtype=np.float64)
    weights = weights if weights.any() else np.ones(len(weights))
    distances = np.array(
        [
            sorted([float(np.linalg.norm(x - y)) for j, y in enumerate(points) if j != i] or [0.0])[
                max(0, len(points) - 2) // 2
            ]
            for i, x in enumerate(points)
        ]
    )
    for _ in range(iterations + 1):
        coefficients = weights / np.maximum(smoothing_millionths / 1e6, distances)
        point = (coefficients[:, None] * points).sum(axis=0) / coefficients.sum()
        distances = np.linalg.norm(points - point, axis=1)
    result = flatten(run_rule(rule, contributions, parent))
    relative = 1e-6 if parent["a"].dtype == np.float32 else 1e-3
    np.testing.assert_allclose(result, point, rtol=relative, atol=100 * relative)


@given(st.lists(st.floats(-1e6, 1e6), min_size=1, max_size=70))
def test_pairwise_sum_follows_the_documented_tree(values: list[float]) -> None:
    layer = list(values)
    while len(layer) > 1:
        half = (len(layer) + 1) // 2
        first, second = layer[:half], layer[half:]
        waiting = first[len(second) :]
        layer = [a + b for a, b in zip(first, second, strict=False)] + waiting
    assert pairwise_sum(np.array(values)) == layer[0]
    assert math.isclose(layer[0], math.fsum(values), rel_tol=1e-9, abs_tol=1e-6)


@given(cases(SMALL))
def test_distances_are_exact_for_exactly_representable_values(
    case: tuple[list[Contribution], Tensors],
) -> None:
    contributions, parent = case
    adapters = [c.tensors for c in contributions]
    products_NN = factor_gram_matrix(adapters, parent)
    expected = [[float(((flatten(a) - flatten(b)) ** 2).sum()) for b in adapters] for a in adapters]
    np.testing.assert_array_equal(squared_distances(products_NN), expected)
    lengths = [float(((flatten(a) - flatten(parent)) ** 2).sum()) for a in adapters]
    np.testing.assert_array_equal(np.diag(products_NN), lengths)


@pytest.mark.parametrize("count", range(1, 17))
def test_sorting_network_sorts_all_inputs(count: int) -> None:
    """Uses the 0-1 principle (Knuth, 5.3.4): a network that sorts all bit patterns sorts any input."""
    bit_patterns = np.arange(1 << count)
    rows = [(bit_patterns >> bit) & 1 for bit in range(count)]
    for i, j in comparators(count):
        rows[i], rows[j] = np.minimum(rows[i], rows[j]), np.maximum(rows[i], rows[j])
    assert all((low <= high).all() for low, high in pairwise(rows))
    assert len(comparators(16)) == 63
