"""Tests for weights from stated sizes."""

from itertools import combinations_with_replacement

import pytest

from contracts.aggregation.contribution import MAX_WEIGHT
from contracts.aggregation.weights import cap_weights, compute_network_weights


@pytest.mark.parametrize(
    ("sizes", "weights"),
    [
        ([], []),
        ([0, 0, 0], [1, 1, 1]),
        ([30, 40, 50], [30, 40, 50]),
        ([30, 0, 50], [30, 30, 50]),
        ([30, 2**64], [30, 30]),
        ([30, 30, 2**64], [30, 30, 59]),
        ([100, 150, 200, 10_000], [100, 150, 200, 300]),
        ([5, 5, 100, 200, 300], [5, 5, 9, 9, 9]),
    ],
)
def test_weights(sizes: list[int], weights: list[int]) -> None:
    assert cap_weights(sizes) == weights


@pytest.mark.parametrize(
    ("sizes", "weights"),
    [([5, 500], [5, 25]), ([5, 5, 500], [5, 5, 9]), ([5, 5, 500, 500], [5, 5, 25, 25])],
)
def test_min_cap_yields_to_the_limit_on_a_minority(sizes: list[int], weights: list[int]) -> None:
    assert cap_weights(sizes, min_cap=25) == weights


@pytest.mark.parametrize("min_cap", [1, 100, 10_000])
@pytest.mark.parametrize("members", [3, 4, 5, 8, 16])
def test_no_stated_sizes_give_a_minority_half_of_the_weight(members: int, min_cap: int) -> None:
    minority = (members - 1) // 2
    honest = [100 * 2**index for index in range(members - minority)]
    for stated in combinations_with_replacement((0, 1, 300, 2**64), minority):
        weights = cap_weights([*stated, *honest], min_cap)
        assert 2 * sum(weights[:minority]) < sum(weights)
        assert 0 < weights[minority] <= weights[-1]


def test_networks_are_weighted_by_square_roots() -> None:
    assert compute_network_weights({"a": 400, "b": 900, "c": 1600}) == {"a": 5120, "b": 7680, "c": 10240}
    assert max(compute_network_weights(dict.fromkeys("abc", 2**64 - 1)).values()) < MAX_WEIGHT
