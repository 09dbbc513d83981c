"""The rule that compares a model with the trivial answer."""

import math

import pytest

from contracts.verdict import judge


@pytest.mark.parametrize(
    ("name", "value", "low", "high", "verdict"),
    [
        ("f1", 0.7, 0.6, 0.8, "better"),
        ("f1", 0.6, 0.5, 0.7, "not clearly better"),
        ("f1", 0.500001, 0.4, 0.6, "no better"),
        ("f1", 0.3, 0.2, 0.4, "no better"),
        ("f1", math.nan, math.nan, math.nan, "not clearly better"),
        ("rmse", 0.3, 0.2, 0.4, "better"),
        ("rmse", 0.4, 0.3, 0.6, "not clearly better"),
        ("rmse", 0.7, 0.6, 0.8, "no better"),
    ],
)
def test_only_a_whole_interval_is_better(name, value, low, high, verdict):
    assert judge(name, value, low, high, 0.5) == verdict
