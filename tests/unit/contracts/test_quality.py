"""A private task pauses for refused work and for a harmed or trivial model, and not by chance."""

from collections.abc import Sequence
from itertools import product

import pytest

from contracts.api.rounds import MetricValue, VoterMetric
from contracts.protocol.settlement import Standing
from contracts.quality import PlayedRound, review_rounds
from tests.support.quality_curves import Fault, compute_pause_rate

ONE_REFUSED, BOTH_REFUSED = (Standing.REFUSED, Standing.ACCEPTED), (Standing.REFUSED, Standing.BROKEN)


def build_metric(name: str, value: float, trivial: float | None, reach: float = 0.02) -> VoterMetric:
    return VoterMetric(
        name=name, source="heldout", value=value, low=value - reach, high=value + reach, trivial=trivial
    )


def find_first_alert(played: Sequence[PlayedRound], rounds: int) -> tuple[int, str] | None:
    alerts = (review_rounds(played[:done], rounds - done) for done in range(1, len(played) + 1))
    return next(((each.round, each.cause) for each in alerts if each), None)


@pytest.mark.parametrize(
    ("name", "trivial", "reach", "values", "expected"),
    [
        ("auroc", 0.5, 0.02, [0.6, 0.7, 0.75, 0.73, 0.75, 0.75], None),
        ("auroc", 0.5, 0.05, [0.3, 0.32], (2, "model_harmed")),
        ("c_index", 0.5, 0.02, [0.3, 0.4, 0.5, 0.6], None),
        ("auroc", 0.5, 0.3, [0.3, 0.7, 0.3, 0.3, 0.4, 0.3], None),
        ("auroc", 0.5, 0.02, [0.8, 0.76, 0.71], (3, "model_harmed")),
        ("auroc", 0.5, 0.02, [0.51] * 6, (3, "model_trivial")),
        ("accuracy", 0.6, 0.02, [0.2, 0.2, 0.4, 0.55, 0.7, 0.8], None),
        ("accuracy", 0.6, 0.02, [0.2] * 6, (3, "model_harmed")),
        ("accuracy", 0.6, 0.02, [0.2, 0.3, 0.4, 0.5, 0.55, 0.6], (6, "model_trivial")),
        ("rmse", 10, 0.1, [14, 12, 10.5, 9, 8, 8], None),
        ("rmse", 10, 0.1, [8, 9], (2, "model_harmed")),
        ("rmse", 10, 0.1, [10] * 6, (3, "model_trivial")),
        ("f1", 0, 0.02, [0] * 6, (3, "model_trivial")),
        ("chrf", 20, 1, [21] * 6, (3, "model_trivial")),
        ("loss_nats", None, 0.02, [2] * 6, None),
        ("loss_nats", None, 0.02, [2, 3], (2, "model_harmed")),
        ("deviance", 5, 0.02, [4, 3, 2, 1], None),
        ("rmse", -1e308, 0, [-1.7e308, 1.7e308], (2, "model_harmed")),
    ],
)
def test_a_curve_of_six_rounds(
    name: str, trivial: float | None, reach: float, values: list[float], expected: tuple[int, str] | None
) -> None:
    metrics = (build_metric(name, value, trivial, reach) for value in values)
    played = [PlayedRound(number, metric=each) for number, each in enumerate(metrics, 1)]
    assert find_first_alert(played, 6) == expected


def test_the_first_round_is_compared_with_the_initial_adapter() -> None:
    metric = build_metric("auroc", 0.6, 0.5).with_initial(build_metric("auroc", 0.8, 0.5))
    alert = review_rounds([PlayedRound(1, metric=metric)], 4)
    assert (alert.cause, alert.earlier_round, alert.earlier_metric.value) == ("model_harmed", 0, 0.8)


def test_a_model_without_a_metric_is_not_judged_by_an_earlier_one() -> None:
    played = [PlayedRound(number, metric=build_metric("auroc", 0.5, 0.5)) for number in (1, 2)]
    assert review_rounds([*played, PlayedRound(3)], 3) is None
    assert review_rounds([*played, PlayedRound(3, is_rejected=True)], 3).cause == "model_trivial"


@pytest.mark.parametrize(
    ("standings", "expected"),
    [
        ([BOTH_REFUSED], 1),
        ([(Standing.ACCEPTED,) * 2] * 3, None),
        ([ONE_REFUSED, ONE_REFUSED], 2),
        ([ONE_REFUSED, (), ONE_REFUSED, ()], None),
    ],
)
def test_neither_one_refusal_of_two_nor_convergence_pauses(
    standings: list[tuple[Standing, ...]], expected: int | None
) -> None:
    played = [PlayedRound(number, bool(each), each) for number, each in enumerate(standings, 1)]
    assert find_first_alert(played, 6) == (expected and (expected, "work_refused"))


@pytest.mark.parametrize(
    ("patients", "fault", "low", "high"),
    [(30, "none", 0, 0.02), (500, "none", 0, 0.02), (2_000, "swapped", 0.9, 1), (2_000, "collapsed", 0.8, 1)],
)
def test_the_share_of_synthetic_tasks_that_pause(
    patients: int, fault: Fault, low: float, high: float
) -> None:
    assert low <= compute_pause_rate(patients, fault, 500 if patients == 30 else 100) <= high


@pytest.mark.parametrize(("name", "worse"), [("auroc", 0.3), ("rmse", 0.7), ("loss_nats", 0.7)])
def test_of_two_voters_the_worse_one_counts_with_its_trivial_result(name: str, worse: float) -> None:
    reports = {
        value: build_metric(name, value, value - 0.1).model_copy(update={"has_noise": True})
        for value in (0.3, 0.7)
    }
    assert VoterMetric.from_reports(reports.values()) == reports[worse]


@pytest.mark.parametrize(("name", "honest"), [("auroc", 2), ("auroc", 3), ("rmse", 2), ("rmse", 3)])
def test_a_minority_cannot_move_a_result_beyond_the_honest_ones(name: str, honest: int) -> None:
    reports = [build_metric(name, 0.6 + 0.1 * each, 0.4 + 0.05 * each) for each in range(honest)]
    for value, low, high, trivial in product(*[(-9, 9)] * 3, (-9, 9, None)):
        ends = MetricValue(value=value, low=low, high=high)
        lie = VoterMetric(name=name, source="heldout", trivial=trivial, has_noise=True, **dict(ends))
        found = VoterMetric.from_reports([lie, *reports])
        assert found.low <= found.value <= found.high
        assert not found.has_noise
        for field in ("value", "low", "high", "trivial"):
            assert getattr(reports[0], field) <= getattr(found, field) <= getattr(reports[-1], field)


@pytest.mark.parametrize("pairs", [1, 2])
def test_a_voter_too_small_for_a_value_hides_neither_the_curve_nor_harm(pairs: int) -> None:
    noise = {"has_noise": True}
    tiny = build_metric("auroc", 0.5, 0.5, reach=0.5).model_copy(update=noise)
    large = [build_metric("auroc", value, 0.5).model_copy(update=noise) for value in (0.8, 0.6)]
    curve = [VoterMetric.from_reports([tiny, each] * pairs) for each in large]
    assert curve == large
    played = [PlayedRound(number, metric=each) for number, each in enumerate(curve, 1)]
    assert find_first_alert(played, 10) == (2, "model_harmed")
