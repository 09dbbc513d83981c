"""Edge cases of the aggregation rules: too few contributions, extreme values, zeros, hostile input."""

from typing import Any

import numpy as np
import pytest
import torch
from pydantic import TypeAdapter, ValidationError

from contracts.adapter.manifest import FloatArray, Tensors
from contracts.aggregation import Contribution, aggregate
from contracts.aggregation.blocks import map_blocks
from contracts.aggregation.spec import MAX_CONTRIBUTIONS, AggregationRule
from contracts.errors import FloatingPointModeError, NonFiniteError
from contracts.protocol.messages import MAX_PROPOSERS
from tests.support.errors import raises_invalid_adapter

RULES = TypeAdapter[AggregationRule](AggregationRule)
ALL_RULES: dict[str, dict[str, Any]] = {
    "mean": {},
    "weighted_mean": {},
    "coordinate_median": {},
    "trimmed_mean": {"trim": 2},
    "norm_clipped_mean": {"max_norm_millionths": 1_000_000},
    "krum": {"byzantine": 1},
    "closest_majority": {},
    "multi_krum": {"byzantine": 1, "keep": 2},
    "geometric_median": {"iterations": 8, "smoothing_millionths": 1},
}


def run_rule(name: str, values: list[Any], dtype: str = "float32", **changes: Any) -> FloatArray:
    """Apply the rule to one tensor; ``values`` has one array per contribution."""
    weights = changes.pop("by_weight", [1] * len(values))
    parent = {"w": np.array(changes.pop("parent", np.zeros(np.shape(values[0]))), dtype=dtype)}
    contributions = [
        Contribution(f"0x{n + 1:040x}", f"digest {n}", {"w": np.array(value, dtype=dtype)}, weight)
        for n, (value, weight) in enumerate(zip(values, weights, strict=True))
    ]
    rule = RULES.validate_python({"rule": name} | ALL_RULES[name] | changes)
    return aggregate(rule, contributions, parent=parent)["w"]


@pytest.mark.parametrize("count", range(1, 17))
@pytest.mark.parametrize("dtype", ["float32", "float16"])
@pytest.mark.parametrize("name", ALL_RULES)
def test_every_rule_accepts_one_to_sixteen_contributions(name: str, dtype: str, count: int) -> None:
    values = [[n * 0.25 - 1, 1.0, -n] for n in range(count)]
    result = run_rule(name, values, dtype)
    assert result.dtype == np.dtype(dtype)
    low, high = np.min([*values, [0.0] * 3], axis=0), np.max([*values, [0.0] * 3], axis=0)
    assert (low <= result).all()
    assert (result <= high).all()


def test_trimmed_mean_with_too_few_contributions_keeps_at_least_one() -> None:
    assert run_rule("trimmed_mean", [[5.0]], trim=7)[0] == 5
    assert run_rule("trimmed_mean", [[5.0], [7.0]], trim=7)[0] == 6
    assert run_rule("trimmed_mean", [[5.0], [100.0], [7.0]], trim=7)[0] == 7
    assert run_rule("trimmed_mean", [[5.0], [100.0], [7.0], [-100.0]], trim=7)[0] == 6


def test_krum_with_too_few_uses_the_nearest_neighbour_and_breaks_ties_by_node() -> None:
    assert run_rule("krum", [[5.0]], byzantine=6)[0] == 5
    assert run_rule("krum", [[5.0], [7.0]], byzantine=6)[0] == 5
    assert run_rule("krum", [[-50.0], [7.0], [8.0]], byzantine=6)[0] == 7


def test_multi_krum_with_too_few_still_excludes_the_byzantine_count() -> None:
    values = [[1.0], [2.0], [900.0]]
    assert run_rule("multi_krum", values, byzantine=1, keep=8)[0] == 1.5
    assert run_rule("multi_krum", values, byzantine=2, keep=8)[0] == 1
    assert run_rule("multi_krum", values[:1], byzantine=6, keep=1)[0] == 1


@pytest.mark.parametrize(
    "name", ["coordinate_median", "trimmed_mean", "krum", "multi_krum", "geometric_median"]
)
@pytest.mark.parametrize("scale", [1e3, 1e15, 3e38])
def test_robust_rules_ignore_arbitrarily_large_outliers(name: str, scale: float) -> None:
    random = np.random.default_rng(7)
    honest = [random.normal(1.0, 0.1, 50) for _ in range(8)]
    attackers = [np.full(50, scale), np.full(50, scale)]
    changes = {"byzantine": 2} if "krum" in name else {}
    result = run_rule(name, [attackers[0], *honest, attackers[1]], **changes)
    assert float(np.abs(result - np.mean(honest, axis=0)).max()) < 0.3


@pytest.mark.parametrize("attacker", [[0.0, 0.0], [0.01, 0.05], [1.0, 1.0], [-3e38, 3e38]])
def test_closest_majority_leaves_out_a_minority_of_copies(attacker: list[float]) -> None:
    honest = [[1.0, tenths / 10] for tenths in range(-2, 3)]
    assert run_rule("closest_majority", [attacker] * 3 + honest) == pytest.approx([1, 0], abs=0.02)


def test_closest_majority_clips_a_boosted_update() -> None:
    assert run_rule("closest_majority", [[1024.0], [2.0], [1.0]])[0] == 2
    assert run_rule("closest_majority", [[1024.0], [2.0]])[0] == 2


@pytest.mark.parametrize("half", [1, 2, 8])
@pytest.mark.parametrize("scale", [-5.0, 1e30])
def test_half_of_the_contributions_cannot_lengthen_a_clipped_median(half: int, scale: float) -> None:
    parent, honest = np.full(50, 3.0), np.random.default_rng(7).normal(0.1, 0.1, (half, 50))
    values = [parent + each for each in (*honest, *[scale * honest[0]] * half)]
    plain, clipped = (
        np.linalg.norm(run_rule("geometric_median", values, parent=parent, clip_to_median=clips) - parent)
        for clips in (False, True)
    )
    assert clipped < 1.001 * np.linalg.norm(honest, axis=1).max() < plain


def test_geometric_median_of_a_triangle_is_its_fermat_point() -> None:
    corner = run_rule("geometric_median", [[0.0, 0.0], [1.0, 0.0], [0.5, 0.75**0.5]], iterations=64)
    np.testing.assert_allclose(corner, [0.5, 0.75**0.5 / 3], atol=1e-6)
    on_a_line = run_rule("geometric_median", [[0.0], [1.0], [10.0]], iterations=64)
    assert abs(float(on_a_line[0]) - 1.0) < 1e-3


def test_updates_are_clipped_relative_to_the_parent() -> None:
    result = run_rule(
        "norm_clipped_mean", [[1.0, 1.0], [4.0, 5.0]], parent=[1.0, 1.0], max_norm_millionths=2_500_000
    )
    np.testing.assert_array_equal(result, np.array([1.75, 2.0], dtype=np.float32))


@pytest.mark.parametrize("name", ["weighted_mean", "norm_clipped_mean", "multi_krum", "geometric_median"])
def test_weights_are_applied_and_all_zero_weights_mean_equal(name: str) -> None:
    changes = {"max_norm_millionths": 10**9} if name == "norm_clipped_mean" else {}
    values = [[1.0], [2.0]]
    if name == "multi_krum":
        changes = {"byzantine": 0}
    assert run_rule(name, values, by_weight=[0, 5], **changes)[0] == 2
    assert run_rule(name, values, by_weight=[0, 0], **changes)[0] == 1.5
    assert run_rule(name, values, by_weight=[2**29 - 1, 0], **changes)[0] == 1


@pytest.mark.parametrize("dtype", ["float32", "float16"])
def test_a_network_does_not_dilute_values_that_it_left_unchanged(dtype: str) -> None:
    values = [[2, 1, 1, 1], [4, 4, 1, 1], [7, 7, 7, 1]]
    result = run_rule("weighted_mean", values, dtype, by_weight=[1, 1, 2], parent=[1, 1, 1, 1])
    assert result.tolist() == [5, 5.5, 7, 1]


@pytest.mark.parametrize("shift", [1000, -1000])
def test_a_shift_of_all_logits_favors_no_label_by_more_than_an_honest_step(shift: int) -> None:
    common, rare = run_rule("weighted_mean", [[1, 0], [1, 0], [1, 1], [shift, shift]])
    assert abs(rare - common) <= 1


def test_duplicates_get_their_lowest_weight() -> None:
    tensors: list[Tensors] = [{"w": np.array([x], dtype=np.float32)} for x in (0.0, 8.0, 1.0)]
    contributions = [
        Contribution("0x03", "same", tensors[1], 3),
        Contribution("0x01", "same", tensors[1], 7),
        Contribution("0x02", "other", tensors[0], 1),
    ]
    rule = RULES.validate_python({"rule": "weighted_mean"})
    assert aggregate(rule, contributions, parent=tensors[2])["w"][0] == 6


@pytest.mark.parametrize("weight", [-1, 2**29])
def test_a_weight_out_of_range_is_refused(weight: int) -> None:
    with pytest.raises(ValueError, match="weight"):
        run_rule("weighted_mean", [[1.0]], by_weight=[weight])


ZEROS = [[-0.0, -0.0, 0.0, 0.0], [-0.0, 0.0, -0.0, 0.0], [-0.0, -0.0, -0.0, 0.0]]


@pytest.mark.parametrize("count", [1, 2, 3])
@pytest.mark.parametrize("name", ALL_RULES)
def test_results_do_not_depend_on_the_sign_of_zero(name: str, count: int) -> None:
    results = {
        run_rule(name, [np.roll(row, turn) for row in ZEROS[:count]], parent=[-0.0] * 4).tobytes()
        for turn in range(4)
    }
    assert results == {np.zeros(4, dtype=np.float32).tobytes()}


@pytest.mark.parametrize("name", ["coordinate_median", "trimmed_mean"])
def test_either_zero_from_minimum_gives_the_same_bytes(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """np.minimum(−0, +0) may return either zero; forcing the other one must change nothing."""
    random = np.random.default_rng(3)
    values = list(random.choice([-1.0, -0.0, 0.0, 1.0], size=(6, 500)))
    expected = run_rule(name, values).tobytes()
    minimum, maximum = np.minimum, np.maximum

    def other_minimum(a: FloatArray, b: FloatArray, out: FloatArray) -> None:
        np.copyto(out, np.where((a == 0) & (b == 0), np.copysign(0, a * -1.0 - b), minimum(a, b)))

    def other_maximum(a: FloatArray, b: FloatArray, out: FloatArray) -> None:
        np.copyto(out, np.where((a == 0) & (b == 0), np.copysign(0, a + b), maximum(a, b)))

    monkeypatch.setattr(np, "minimum", other_minimum)
    monkeypatch.setattr(np, "maximum", other_maximum)
    assert run_rule(name, values).tobytes() == expected


@pytest.mark.parametrize("name", ALL_RULES)
@pytest.mark.parametrize("dtype", ["float32", "float16"])
def test_extreme_values_are_preserved(name: str, dtype: str) -> None:
    limits = np.finfo(dtype)
    largest, least = float(limits.max), float(limits.smallest_subnormal)
    changes = {"max_norm_millionths": 10**12} if name == "norm_clipped_mean" else {}
    edge = [largest, -largest, least, -least]
    result = run_rule(name, [edge] * 16, dtype, parent=edge, **changes)
    np.testing.assert_array_equal(result, np.array(edge, dtype=dtype))


def test_underflow_gives_positive_zero() -> None:
    for name in ("mean", "coordinate_median", "trimmed_mean", "geometric_median"):
        result = run_rule(name, [[-1e-45], [0.0]])
        assert result.tobytes() == np.zeros(1, dtype=np.float32).tobytes()


def test_a_sum_that_fits_float64_but_not_the_cast_is_refused() -> None:
    with pytest.raises(NonFiniteError, match="tensor w"):
        map_blocks(
            [{"w": np.array([65504.0], dtype=np.float16)}], lambda rows: 2 * rows[0].astype(np.float64)
        )


@pytest.mark.parametrize("bad", [np.nan, np.inf, -np.inf])
@pytest.mark.parametrize("place", range(5))
@pytest.mark.parametrize("name", ALL_RULES)
def test_non_finite_values_are_rejected_in_any_position(name: str, place: int, bad: float) -> None:
    values = [[1.0, 2.0], [3.0, 1.0], [2.0, 0.0], [5.0, 1.5], [0.0, 0.5]]
    values[place][1] = bad
    with pytest.raises(NonFiniteError):
        run_rule(name, values)


@pytest.mark.parametrize(
    ("tensors", "code"),
    [
        ({}, "tensor_missing"),
        ({"w": np.zeros(2, np.float32), "x": np.zeros(1, np.float32)}, "tensor_unexpected"),
        ({"w": np.zeros((2, 1), np.float32)}, "wrong_shape"),
        ({"w": np.zeros(2, np.float16)}, "wrong_dtype"),
        ({"w": np.zeros(2, np.float64)}, "wrong_dtype"),
    ],
)
def test_mismatched_contributions_are_rejected(tensors: Any, code: str) -> None:
    parent: Tensors = {"w": np.zeros(2, dtype=np.float32)}
    good = Contribution("0x01", "a", parent)
    with raises_invalid_adapter(code):
        aggregate(
            RULES.validate_python({"rule": "mean"}), [good, Contribution("0x02", "b", tensors)], parent=parent
        )


@pytest.mark.parametrize("name", ALL_RULES)
@pytest.mark.parametrize("shape", [(), (0,), (3, 0), (1,)])
def test_shapes_that_manifests_forbid_are_handled(name: str, shape: tuple[int, ...]) -> None:
    result = run_rule(name, [np.full(shape, 2.0)] * 3, parent=np.full(shape, 2.0))
    assert result.shape == shape
    assert (result == 2).all()


@pytest.mark.parametrize("name", ALL_RULES)
def test_memory_layout_does_not_matter(name: str) -> None:
    random = np.random.default_rng(5)
    values = list(random.normal(size=(5, 210, 220)))
    expected = run_rule(name, values).tobytes()
    contributions = [
        Contribution(f"0x{n + 1:040x}", f"digest {n}", {"w": np.asfortranarray(value, dtype=np.float32)})
        for n, value in enumerate(values)
    ]
    parent: Tensors = {"w": np.zeros((210, 220), dtype=np.float32)}
    rule = RULES.validate_python({"rule": name} | ALL_RULES[name])
    assert aggregate(rule, contributions, parent=parent)["w"].tobytes() == expected


def test_contribution_limit_matches_the_protocol() -> None:
    assert MAX_CONTRIBUTIONS == MAX_PROPOSERS


def test_flush_to_zero_mode_is_detected() -> None:
    """A library built for speed can switch the processor to flush subnormal numbers to zero."""
    torch.set_flush_denormal(True)
    try:
        with pytest.raises(FloatingPointModeError):
            run_rule("mean", [[1.0]])
    finally:
        torch.set_flush_denormal(False)
    assert run_rule("mean", [[1e-45]])[0] > 0


@pytest.mark.parametrize(
    ("rule", "expected"),
    [
        ({"rule": "trimmed_mean", "trim": 8}, "less than or equal to 7"),
        ({"rule": "trimmed_mean"}, "required"),
        ({"rule": "krum", "byzantine": 7}, "less than or equal to 6"),
        ({"rule": "multi_krum", "byzantine": 5, "keep": 12}, "at most 16"),
        ({"rule": "geometric_median", "iterations": 0, "smoothing_millionths": 1}, "greater than"),
        ({"rule": "geometric_median", "iterations": 1, "smoothing_millionths": 0}, "greater than"),
        ({"rule": "norm_clipped_mean", "max_norm_millionths": 0.5}, "integer"),
        ({"rule": "mean", "weights": "size"}, "not permitted"),
        ({"rule": "norm_clipped_mean", "max_norm_millionths": 1, "weights": "by size"}, "equal"),
        ({"rule": "bulyan"}, "mean"),
        ("mean", "object"),
    ],
)
def test_unsatisfiable_rule_parameters_are_rejected(rule: Any, expected: str) -> None:
    with pytest.raises(ValidationError, match=expected):
        RULES.validate_python(rule)


@pytest.mark.parametrize(
    ("rule", "least"),
    [
        ({"rule": "mean"}, 1),
        ({"rule": "trimmed_mean", "trim": 2}, 5),
        ({"rule": "krum", "byzantine": 1}, 5),
        ({"rule": "multi_krum", "byzantine": 1, "keep": 6}, 7),
    ],
)
def test_rule_reports_its_min_contributions(rule: dict[str, Any], least: int) -> None:
    assert RULES.validate_python(rule).min_contributions == least
