"""Tests for confidence intervals from counts, and for model comparisons."""

import pytest

from contracts.api.comparison import ComparisonResponse
from contracts.api.confidence_intervals import newcombe_interval, wilson
from contracts.api.models import ResultsResponse


@pytest.mark.parametrize(
    ("second", "first", "interval"),
    # Newcombe 1998, table II, method 10.
    [
        ((56, 70), (48, 80), (0.0524, 0.3339)),
        ((9, 10), (3, 10), (0.1705, 0.8090)),
        ((5, 56), (0, 29), (-0.0381, 0.1926)),
        ((0, 10), (0, 20), (-0.1611, 0.2775)),
        ((10, 10), (0, 20), (0.6791, 1.0)),
    ],
)
def test_difference_interval_matches_published_values(
    second: tuple[int, int], first: tuple[int, int], interval: tuple[float, float]
) -> None:
    assert newcombe_interval(first, second) == pytest.approx(interval, abs=1e-4)


def test_interval_contains_the_proportion_at_the_extremes() -> None:
    assert {(wilson(0, records)[0], wilson(records, records)[1]) for records in range(1, 200)} == {(0.0, 1.0)}


def results(*correct: int, **changes: object) -> ResultsResponse:
    strata = [{"name": str(place), "records": 20, "correct": each} for place, each in enumerate(correct)]
    fields = {"task": 1, "round": 1, "name": "test", "digest": "0x", "loss_nats": 2.0, "strata": strata}
    return ResultsResponse.model_validate(fields | {"records": 60, "correct": sum(correct)} | changes)


def test_significance_with_and_without_multiple_testing_correction() -> None:
    found = ComparisonResponse.between([results(2, 7, 10)], [results(name="other"), results(18, 14, 8)])
    assert found.overall is not None
    assert (found.overall.difference, found.overall.is_significant) == (pytest.approx(0.35), True)
    assert [(e.difference, e.is_significant, e.is_significant_corrected) for e in found.strata] == [
        (0.8, True, True),
        (0.35, True, False),
        (-0.1, False, False),
    ]


@pytest.mark.parametrize(
    "other",
    [results(1, 1, 1, name="other"), results(records=61), results(1, 1), results(test_set_digest="0x1")],
)
def test_different_test_sets_are_not_compared(other: ResultsResponse) -> None:
    found = ComparisonResponse.between([results(1, 1, 1)], [other])
    assert (found.basis, found.b, found.overall, found.strata) == ("different_test_sets", other, None, ())


def test_comparison_without_an_accuracy_or_an_evaluation() -> None:
    found = ComparisonResponse.between([results(1, 1, 1)], [results(correct=None, loss_nats=1.5)])
    assert (found.basis, found.overall, found.loss_difference_nats) == ("same_test_set", None, -0.5)
    assert ComparisonResponse.between([results()], []).basis == "not_evaluated"
