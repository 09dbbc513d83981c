"""Confidence intervals of proportions."""

from contracts.validation.estimates import wilson


def test_interval_contains_the_proportion_at_the_extremes() -> None:
    assert {(wilson(0, records)[0], wilson(records, records)[1]) for records in range(1, 200)} == {(0.0, 1.0)}
