"""Tests for behaviour common to all rules, using the mean: ordering, duplicates, signed zeros, overflow."""

import numpy as np
import pytest

from contracts.adapter.manifest import FloatArray
from contracts.aggregation import Contribution, aggregate
from contracts.aggregation.spec import Mean
from contracts.errors import NonFiniteError

NODES = ["0x" + "00" * 19 + f"{n:02X}" for n in (0x0A, 0x9B, 0xAC)]


def contribution(node: str, digest: str, values: list[float], dtype: str = "float32") -> Contribution:
    array: FloatArray = np.array(values, dtype=dtype)
    return Contribution(node=node, digest=digest, tensors={"w": array})


def compute_mean(contributions: list[Contribution]) -> dict[str, FloatArray]:
    """Return the plain mean, which uses only the parent's shapes."""
    parent = contributions[0].tensors if contributions else {}
    return aggregate(Mean(rule="mean"), contributions, parent=parent)


def test_the_mean_of_one_is_itself_and_of_two_lies_between() -> None:
    a = contribution(NODES[0], "a", [1.0, -2.0])
    b = contribution(NODES[1], "b", [3.0, -4.0])
    np.testing.assert_array_equal(compute_mean([a])["w"], a.tensors["w"])
    result = compute_mean([a, b])["w"]
    assert result.dtype == np.float32
    np.testing.assert_array_equal(result, np.array([2.0, -3.0], dtype=np.float32))


def test_sums_use_float64_in_node_order() -> None:
    # In float64, (big + 1) − big is 0 or 1 according to the order; in float32 always 0.
    big = 2.0**24
    values = [big, 1.0, -big]
    contributions = [contribution(n, n, [v]) for n, v in zip(NODES, values, strict=True)]
    expected = np.float32((big + 1.0 - big) / 3)
    assert compute_mean(contributions)["w"][0] == expected
    assert expected != 0
    huge = [2.0**60, 1.0, -(2.0**60)]
    ordered = [contribution(n, n, [v]) for n, v in zip(NODES, huge, strict=True)]
    assert compute_mean(ordered)["w"][0] == 0.0
    other_order = [contribution(n, n, [v]) for n, v in zip(NODES, [huge[0], huge[2], huge[1]], strict=True)]
    assert compute_mean(other_order)["w"][0] == np.float32(1 / 3)


def test_node_order_is_numeric_whatever_the_case_of_the_address() -> None:
    # Addresses are compared as numbers, so the letter case of their hex digits must not matter.
    huge = [2.0**60, 1.0, -(2.0**60)]
    spelled = [NODES[0].lower(), NODES[1].upper().replace("0X", "0x"), NODES[2].lower()]
    contributions = [contribution(n, n, [v]) for n, v in zip(spelled, huge, strict=True)]
    for shuffled in (contributions, contributions[::-1], contributions[1:] + contributions[:1]):
        assert compute_mean(shuffled)["w"][0] == 0.0


def test_equal_digests_count_once() -> None:
    original = contribution(NODES[0], "same", [6.0])
    copy = contribution(NODES[1], "same", [6.0])
    other = contribution(NODES[2], "other", [0.0])
    assert compute_mean([original, copy, other])["w"][0] == 3.0


def test_negative_zero_is_normalised() -> None:
    zeros = [contribution(n, n, [-0.0, -1e-45, -1e-8]) for n in NODES]
    result = compute_mean(zeros)["w"]
    assert result[0] == 0
    assert not np.signbit(result[0])
    # Half of the negative float32 nearest to zero underflows in the cast.
    tiny = [contribution(NODES[0], "t", [-1e-45]), contribution(NODES[1], "z", [0.0])]
    underflowed = compute_mean(tiny)["w"]
    assert underflowed[0] == 0
    assert not np.signbit(underflowed[0])


def test_float16_keeps_its_dtype_without_intermediate_overflow() -> None:
    largest = float(np.finfo(np.float16).max)
    contributions = [contribution(n, n, [largest], "float16") for n in NODES]
    result = compute_mean(contributions)["w"]
    assert result.dtype == np.float16
    assert float(result[0]) == largest


def test_non_finite_values_are_rejected() -> None:
    for bad in (np.nan, np.inf):
        with pytest.raises(NonFiniteError, match="tensor w"):
            compute_mean([contribution(NODES[0], "a", [bad]), contribution(NODES[1], "b", [1.0])])


def test_empty_input_and_duplicate_nodes_are_rejected() -> None:
    with pytest.raises(ValueError, match="nothing"):
        compute_mean([])
    twice = [contribution(NODES[1], "a", [1.0]), contribution(NODES[1].lower(), "b", [1.0])]
    with pytest.raises(ValueError, match="at most once"):
        compute_mean(twice)


def test_inputs_are_not_modified() -> None:
    a = contribution(NODES[0], "a", [1.0])
    b = contribution(NODES[1], "b", [2.0])
    compute_mean([a, b])
    assert (a.tensors["w"][0], b.tensors["w"][0]) == (1.0, 2.0)
    one = compute_mean([a])["w"]
    one[0] = 9.0
    assert a.tensors["w"][0] == 1.0
