"""A round's improvement."""

from contracts.protocol.improvement import RoundImprovement, compute_improvement


def test_an_outlier_and_a_score_of_another_aggregate_do_not_move_the_improvement() -> None:
    found = compute_improvement(1, [("a", 10), ("a", 20), ("a", 8_000_000), ("b", -500)], voters=5)
    assert (found.improvement_micronats, found.min_micronats, found.max_micronats) == (20, 10, 8_000_000)


def test_a_rejected_round_improves_nothing() -> None:
    worse = compute_improvement(1, [("a", -10), ("a", -20), ("a", 5)], voters=3)
    assert (worse.is_rejected, worse.median_micronats, worse.improvement_micronats) == (True, -10, 0)
    assert compute_improvement(2, [], voters=3) == RoundImprovement(2, is_rejected=True)
