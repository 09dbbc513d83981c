"""The estimate of a validation's precision, against the results of the sites' real mechanism."""

from types import SimpleNamespace

import numpy as np
import pytest
from pydantic import ValidationError
from scipy.special import expit

from contracts.digests import ZERO_DIGEST
from contracts.task.data import list_metrics
from contracts.validation.estimates import Estimate, wilson
from contracts.validation.precision import (
    MAX_WIDTH,
    PLANNED_WIDTH,
    choose_test_share,
    describe_precision,
    estimate_precision,
    find_imprecise_metrics,
)
from contracts.validation.results import CohortResult, Validation
from contracts.validation.statistics import CohortStatistics, MetricSums, NetworkValidation
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.sample import parse_data
from tier_local.site import validation
from tier_local.site.validation import ScoredRecord, summarize_privately

NOISE = SimpleNamespace(validation_noise_multiplier=0.87)
SITES = 4


def build_kind(name, options=(), **data):
    options = {"features": {"age": {"mean": 60, "std": 15}}, **dict(options)}
    section = {"kind": f"tabular-{name}", "inputs": ["age"], "target": "y", "options": options}
    return load_kind(parse_data(section | data), None)


def build_classifier(**data):
    return build_kind(
        "classification", labels=["no", "yes"], stratum_weights={"no": 0.93, "yes": 0.07}, **data
    )


def draw_risk(random):
    log_odds = random.normal(-3.05, 1.1)
    return random.random() < expit(log_odds), {"log_odds": log_odds}


def draw_survival(random):
    hazard = 0.35 * np.exp(random.normal(-0.32, 0.8))
    time, end = random.exponential(1 / hazard), random.random()
    outcome = {"duration": min(time, end), "event": float(time < end)}
    return False, {"c_index": hazard, "oe_ratio": hazard * min(time, end), "loss_nats": 0.4} | outcome


def draw_error(random):
    error = abs(random.normal())
    return False, {"mse": error**2, "mae": error, "loss_nats": error**2 / 2}


SURVIVAL = {"times": [1], "initial_hazards": [0.32], "event_share": 0.15}
STUDIES = {
    "risk": (build_classifier(), draw_risk, 700),
    "subgroups": (build_classifier(subgroups={"age": {"cuts": [60]}}), draw_risk, 1000),
    "survival": (build_kind("survival", SURVIVAL, event="died"), draw_survival, 1200),
    "regression": (build_kind("regression", {"target_mean": 0, "loss_scale": 1}), draw_error, 700),
}


@pytest.fixture
def random(monkeypatch):
    random = np.random.default_rng(0)
    monkeypatch.setattr(validation, "sample_gaussian", lambda count, std: random.normal(0, std, count))
    return random


def draw_sites(draw, patients, random):
    drawn = ([draw(random) for _ in range(patients // SITES)] for _ in range(SITES))
    return [
        [ScoredRecord(b"%d" % at, event, {}, scores) for at, (event, scores) in enumerate(each)]
        for each in drawn
    ]


def combine(kind, sites, stated_patients, external=()):
    """Validate at one named hospital per network, for a task that expects this many test patients."""
    reports = {}
    for at, test in enumerate(sites):
        statistics = summarize_privately(kind, test, NOISE)
        reports[str(at)] = NetworkValidation(
            task_digest=ZERO_DIGEST,
            model_digest=ZERO_DIGEST,
            statistics=statistics.model_copy(update={"external_sites": int(at in external)}),
            hospitals={"general": statistics.test},
        )
    privacy = SimpleNamespace(hospital_size=stated_patients / SITES / kind.data.test_share)
    return Validation.combine(reports, SimpleNamespace(data=kind.data, privacy=privacy))


def validate(kind, draw, patients, random):
    return combine(kind, draw_sites(draw, patients, random), patients)


@pytest.mark.parametrize("name", STUDIES)
def test_a_study_that_is_expected_to_report_does_so_with_the_expected_width(name, random):
    kind, draw, patients = STUDIES[name]
    expected = estimate_precision(SimpleNamespace(data=kind.data, privacy=NOISE), patients, SITES)
    assert expected.width < PLANNED_WIDTH
    results = [validate(kind, draw, patients, random).overall.metrics for _ in range(30)]
    found = [each[expected.metric.replace("mse", "rmse")] for each in results]
    assert np.median([each.high - each.low for each in found]) == pytest.approx(expected.width, rel=0.3)


@pytest.mark.parametrize("name", STUDIES)
def test_a_result_has_the_limit_that_the_estimate_plans_with(name, random):
    kind, *_ = STUDIES[name]
    noise = CohortStatistics.total([summarize_privately(kind, [], NOISE).test] * SITES)
    for patients in range(100, 1000, 5):
        expected = estimate_precision(SimpleNamespace(data=kind.data, privacy=NOISE), patients, SITES)
        withheld = find_imprecise_metrics(kind.data, noise, patients, SITES)
        assert expected.is_within(MAX_WIDTH) == (expected.metric not in withheld)


@pytest.mark.parametrize("name", STUDIES)
def test_no_luck_of_the_noise_shows_a_metric_of_a_small_study(name, random):
    kind, draw, _ = STUDIES[name]
    expected = estimate_precision(SimpleNamespace(data=kind.data, privacy=NOISE), 120, SITES)
    assert expected.width > MAX_WIDTH
    for _ in range(100):
        result = validate(kind, draw, 120, random)
        assert not result.overall.metrics
    assert f"~{result.overall.patients}" in str(result)


@pytest.mark.parametrize("name", STUDIES)
@pytest.mark.parametrize("real_share", [1, 0.05])
def test_a_study_shows_the_same_metrics_whatever_the_noise(name, real_share, random):
    kind, draw, _ = STUDIES[name]
    spec = SimpleNamespace(data=kind.data, privacy=NOISE)
    # At the limit, where a noisy count would decide.
    stated = next(n for n in range(100, 2000, 4) if estimate_precision(spec, n, SITES).is_within(MAX_WIDTH))
    sites, shown = draw_sites(draw, round(real_share * stated), random), set()
    for _ in range(40):
        result = combine(kind, sites, stated)
        shown.add(tuple(tuple(each.metrics) for _, each in result._list_cohorts()))
    ((overall, *_),) = shown
    assert overall


@pytest.mark.parametrize("name", STUDIES)
@pytest.mark.parametrize("patients", [20, 80, 200])
def test_the_intervals_show_that_a_study_is_smaller_than_stated(name, patients, random):
    kind, draw, _ = STUDIES[name]
    truth = validate(kind, draw, 20_000, random).overall.metrics
    results = [combine(kind, draw_sites(draw, patients, random), 20_000).overall.metrics for _ in range(100)]
    for metric, true in truth.items():
        assert np.mean([each[metric].low <= true.value <= each[metric].high for each in results]) >= 0.88, (
            metric
        )


def test_a_metric_that_the_noise_hides_is_printed_without_a_value(random):
    kind, draw, patients = STUDIES["risk"]
    result = combine(kind, draw_sites(draw, 0, random), patients)
    assert Validation.model_validate_json(result.model_dump_json()).overall.metrics["auroc"].is_undetermined
    assert "? [0.000, 1.000]" in str(result)
    assert "0.500" not in str(result)


def test_a_hospital_that_only_validates_gives_a_small_study_its_result(random):
    kind, draw, _ = STUDIES["risk"]
    sites = [*draw_sites(draw, 40, random), draw_sites(draw, 8000, random)[0]]
    result = combine(kind, sites, 40, external=[SITES])
    assert not result.roles["internal"].metrics
    assert result.overall.metrics["auroc"].low > 0.6


@pytest.mark.parametrize(
    ("metric", "too_few", "enough"), [("oe_ratio", 440, 640), ("calibration_slope", 1200, 1800)]
)
def test_a_calibration_metric_needs_more_patients_than_the_auroc(metric, too_few, enough, random):
    kind, draw, _ = STUDIES["risk"]
    small, large = (
        [validate(kind, draw, patients, random).overall.metrics for _ in range(20)]
        for patients in (too_few, enough)
    )
    assert any("auroc" in each for each in small)
    assert not any(metric in each for each in small)
    # Its range is 0 to 2.
    widths = [(each[metric].high - each[metric].low) / 2 for each in large]
    assert np.median(widths) == pytest.approx(0.9 * MAX_WIDTH, rel=0.25)


def test_the_table_explains_the_dashes_of_a_network_that_has_only_some_metrics(random):
    kind, draw, patients = STUDIES["regression"]
    result = validate(kind, draw, patients, random)
    assert all(each.result.metrics.keys() == {"mae"} for each in result.networks.values())
    assert str(result).splitlines()[-1].startswith("-:")


@pytest.mark.parametrize("name", ["survival", "regression"])
def test_the_spec_names_the_scores_that_share_the_budget(name):
    kind, *_ = STUDIES[name]
    assert list_metrics(kind.data) == tuple(kind.list_scores())


def test_the_interval_of_a_noisy_ratio_covers_the_truth(random):
    def divide():
        events, expected = random.poisson(40) + random.normal(0, 7), 40 + random.normal(0, 7)
        sums = MetricSums(
            numerator=events, denominator=expected, squares=0, numerator_variance=49, denominator_variance=49
        )
        return CohortResult.compute(CohortStatistics(metrics={"oe_ratio": sums})).metrics["oe_ratio"]

    found = [divide() for _ in range(2000)]
    assert np.mean([each.high < 1 for each in found]) == pytest.approx(0.025, abs=0.012)
    assert np.mean([each.low > 1 for each in found]) == pytest.approx(0.025, abs=0.012)


def test_a_count_that_noise_made_negative_gives_no_ratio():
    sums = MetricSums(numerator=-1, denominator=60, squares=0, numerator_variance=45, denominator_variance=45)
    (ratio,) = CohortResult.compute(CohortStatistics(metrics={"oe_ratio": sums})).metrics.values()
    assert ratio.is_undetermined


@pytest.mark.parametrize("correct", [0, 7, 20])
def test_without_noise_a_proportion_has_wilsons_interval(correct):
    found = Estimate.from_quotient(correct, 20, (0, 20, -20))
    assert (found.low, found.high) == pytest.approx(wilson(correct, 20))


@pytest.mark.parametrize(
    ("patients", "privacy", "share"),
    [(20_000, NOISE, 0.1), (2000, NOISE, 0.3), (900, NOISE, 0.5), (500, NOISE, 0.1), (500, None, 0.3)],
)
def test_the_test_share_rises_only_as_far_as_it_helps(patients, privacy, share):
    spec = SimpleNamespace(data=build_classifier().data, privacy=privacy)
    assert choose_test_share(spec, patients, SITES) == share


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"times": 3, "event_share": "x"},
        SURVIVAL | {"times": ["a", None]},
        {"times": [10**15], "initial_hazards": ["x"]},
    ],
)
def test_invalid_options_of_an_offered_task_still_give_an_estimate(options):
    data = parse_data({"kind": "tabular-survival", "target": "y", "event": "died", "options": options})
    assert 0 < estimate_precision(SimpleNamespace(data=data, privacy=NOISE), 1000, 1).width < 1


def test_a_report_that_names_an_auroc_does_not_break_a_task_where_everybody_has_the_event():
    data = build_kind("survival", SURVIVAL | {"event_share": 1}, event="died").data
    sums = MetricSums(numerator=1, denominator=1, squares=1, denominator_variance=1)
    assert find_imprecise_metrics(data, CohortStatistics(metrics={"auroc": sums}), 50, 1) == {"auroc"}


@pytest.mark.parametrize(("patients", "has_width"), [(0, False), (9, False), (900, True)])
def test_an_exact_metric_of_few_patients_gets_no_impossible_width(patients, has_width):
    spec = SimpleNamespace(data=STUDIES["survival"][0].data, privacy=None, can_validate=True)
    width = estimate_precision(spec, patients, SITES).width
    assert (f"{width:.2f}" in describe_precision(spec, patients, SITES, 10 * patients)) == has_width


def test_a_task_cannot_choose_a_thin_slice_of_the_patients():
    with pytest.raises(ValidationError):
        type(data := build_classifier().data).model_validate(dict(data) | {"test_share": 0.101})
