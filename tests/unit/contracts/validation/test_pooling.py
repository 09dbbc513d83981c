"""What one false report can do to a validation, and what the protection costs honest networks."""

from types import SimpleNamespace

import numpy as np
import pytest

from contracts.task.data import ModuleData
from contracts.validation.results import CohortResult, Validation
from contracts.validation.statistics import (
    CohortStatistics,
    MetricSums,
    NetworkValidation,
    RiskBin,
    ValidationStatistics,
)
from contracts.validation.voter_metric import compute_voter_metric
from tests.support.validation_reports import sum_metrics

DIGEST, BILLION = "0x" + 64 * "a", 10**9


def draw_risks(patients, seed=0, mean=-2.2, std=1.0):
    """Return a calibrated model's outcomes. The AUROC is about 0.74, and grows with `std`."""
    random = np.random.default_rng(seed)
    log_odds = np.round(random.normal(mean, std, patients) * 2) / 2
    events = random.random(patients) < 1 / (1 + np.exp(-log_odds))
    rows = [
        (at, int(events[log_odds == at].sum()), int((log_odds == at).sum())) for at in np.unique(log_odds)
    ]
    return build_risks(*((at, n, size - n) for at, n, size in rows))


def build_risks(*rows, **fields):
    bins = [RiskBin(log_odds=at, events=events, non_events=others) for at, events, others in rows]
    size = sum(events + others for _, events, others in rows)
    return CohortStatistics(patients=size, records=size, risks=bins, **fields)


def build_sums(name, numerator, denominator, **fields):
    sums = MetricSums(numerator=numerator, denominator=denominator, squares=0, **fields)
    return CohortStatistics(patients=denominator, records=denominator, metrics={name: sums})


def combine(tests, groups=None, external=(), spec=None):
    reports = {
        name: NetworkValidation(
            task_digest=DIGEST,
            model_digest=DIGEST,
            statistics=ValidationStatistics(
                sites=1,
                external_sites=int(name in external),
                test=each,
                subgroups={"sex": {"f": (groups or tests)[name]}},
            ),
        )
        for name, each in tests.items()
    }
    return Validation.model_validate_json(Validation.combine(reports, spec).model_dump_json())


def get_main(result):
    return next(iter(result.metrics.items()))


HONEST = {
    "auroc": {name: draw_risks(1500, seed) for seed, name in enumerate("abc")},
    "accuracy": dict.fromkeys("abc", sum_metrics(500, accuracy=0.8)),
    "rmse": dict.fromkeys("abc", sum_metrics(500, mse=4)),
}
PERFECT = build_risks((-5, 0, BILLION), (5, BILLION, 0))
FALSE_REPORTS = {
    "a billion perfect patients": ("auroc", PERFECT),
    "a billion wrong ones": ("auroc", build_risks((5, 0, BILLION), (-5, BILLION, 0))),
    "a few wrong events": ("auroc", build_risks((5, 0, 50), (-9, 400, 0))),
    "only events": ("auroc", build_risks((9, BILLION, 0))),
    "negative counts": ("auroc", build_risks((-5, -BILLION, -BILLION))),
    "counts that cancel": ("auroc", build_risks((-9, -900, 900), (9, 900, -900))),
    "huge noise": ("auroc", build_risks((-3, 10, 90), (0, 50, 50), noise_variance=1e50)),
    "huge clusters": ("auroc", build_risks((-3, 10, 90), (0, 50, 50), record_pairs=BILLION)),
    "a billion right labels": ("accuracy", build_sums("accuracy", BILLION, BILLION)),
    "more right labels than patients": ("accuracy", build_sums("accuracy", BILLION, 10)),
    "a negative size": ("accuracy", build_sums("accuracy", 0, -BILLION)),
    "no error": ("rmse", build_sums("mse", 0, BILLION)),
    "one huge error": ("rmse", build_sums("mse", 1e90, 5)),
    "a negative error": ("rmse", build_sums("mse", -1e90, 5)),
    "huge noise on an error": ("rmse", build_sums("mse", 2000, 500, numerator_variance=1e90)),
}


@pytest.mark.parametrize("others", ["ab", "abc"])
@pytest.mark.parametrize("case", FALSE_REPORTS)
def test_a_report_that_most_networks_contradict_changes_no_result(case, others):
    metric, false = FALSE_REPORTS[case]
    honest = {name: HONEST[metric][name] for name in others}
    found, expected = combine(honest | {"x": false}, external="a"), combine(honest, external="a")
    assert found.overall == expected.overall.model_copy(update={"dispute": "left out"})
    assert (found.roles, found.subgroups, found.sites) == (expected.roles, expected.subgroups, len(others))
    assert (found.influence.network, found.influence.is_left_out, found.has_noise) == ("x", True, False)
    assert "x" in found.networks


@pytest.mark.parametrize("tiny", [0, 3], ids=["two networks", "most are too small"])
@pytest.mark.parametrize("case", FALSE_REPORTS)
def test_without_a_majority_the_honest_result_shows_beside_the_headline(case, tiny):
    metric, false = FALSE_REPORTS[case]
    honest = {"a": HONEST[metric]["a"]} | {f"tiny-{at}": CohortStatistics(patients=5) for at in range(tiny)}
    found, (_, true) = combine(honest | {"x": false}), get_main(combine(honest).overall)
    assert not found.influence.is_left_out
    shown = [found.influence.without_it, *filter(None, [found.overall.metrics.get(metric)])]
    assert any(each.low <= true.value <= each.high for each in shown)
    if (main := found.overall.metrics.get(metric)) and not main.low <= true.value <= main.high:
        assert main.value == pytest.approx(true.value, rel=0.2)
    assert found.influence.network in str(found).rpartition("\n\n")[2]


def test_networks_that_are_too_small_for_a_value_do_not_shield_a_false_report():
    tiny = {f"tiny-{at}": draw_risks(12, at) for at in range(5)}
    assert combine(HONEST["auroc"] | tiny | {"x": PERFECT}).influence.is_left_out


@pytest.mark.parametrize("claimed", [0.45, 0.88])
def test_a_network_whose_interval_allows_both_results_confirms_neither(claimed):
    right, wrong = round(claimed * BILLION), round((1 - claimed) * BILLION)
    honest = {"large": draw_risks(8000), "small": build_risks((-3, 3, 21), (-1, 7, 9))}
    found = combine(honest | {"x": build_risks((-3, wrong, right), (-1, right, wrong))}).overall
    main, true = found.metrics["auroc"], combine(honest).overall.metrics["auroc"]
    assert found.dispute == "unresolved"
    assert main.low <= true.value <= main.high


@pytest.mark.parametrize(
    ("metric", "false"),
    [
        ("auroc", build_risks((-3, 37 * 10**6, 63 * 10**6), (-1, 63 * 10**6, 37 * 10**6))),
        ("rmse", build_sums("mse", 1.3 * BILLION, BILLION)),
        ("rmse", build_sums("mse", 12 * BILLION, BILLION)),
    ],
)
def test_a_huge_report_within_the_margin_leaves_the_others_result_in_the_interval(metric, false):
    found, true = combine(HONEST[metric] | {"x": false}).overall, combine(HONEST[metric]).overall
    assert found.dispute == "unresolved"
    assert found.metrics[metric].low <= true.metrics[metric].value <= found.metrics[metric].high


def test_of_two_networks_that_contradict_each_other_the_interval_has_both():
    found = combine({"a": HONEST["auroc"]["a"], "x": PERFECT})
    for result in (found.overall, found.subgroups["sex"]["f"]):
        assert result.dispute == "unresolved"
        assert result.metrics["auroc"].low == found.networks["a"].result.metrics["auroc"].value


def test_a_report_that_is_false_in_one_subgroup_is_left_out_there():
    tests = HONEST["auroc"] | {"x": draw_risks(1500, 9)}
    found = combine(tests, groups=tests | {"x": PERFECT})
    assert (found.overall.dispute, found.subgroups["sex"]["f"].dispute) == (None, "left out")
    assert found.subgroups["sex"]["f"].metrics == combine(HONEST["auroc"]).overall.metrics


@pytest.mark.parametrize("false", [PERFECT, sum_metrics(500, accuracy=1, mse=4)], ids=["risks", "accuracy"])
def test_a_report_cannot_put_another_metric_first(false):
    assert get_main(combine(HONEST["rmse"] | {"x": false}).overall)[0] == "rmse"
    data = ModuleData(kind="tabular-regression", inputs=("age",), target="y")
    spec = SimpleNamespace(data=data, privacy=None)
    name, main = get_main(combine({"a": HONEST["rmse"]["a"], "x": false}, spec=spec).overall)
    assert (name, main.value) == ("rmse", 2)


def test_a_plausible_report_that_shifts_all_risks_is_exposed():
    shifted = build_risks((8, 10**8, 300), (9, 9 * 10**8, 300))
    found, (_, true) = combine(HONEST["auroc"] | {"x": shifted}), get_main(combine(HONEST["auroc"]).overall)
    assert (found.overall.dispute, found.influence.network) == ("unresolved", "x")
    assert found.overall.metrics["auroc"].low == pytest.approx(true.value)


@pytest.mark.parametrize("patients", [5, 200, 2000])
def test_a_small_false_report_cannot_have_a_large_honest_one_left_out(patients):
    tests = {"large": draw_risks(8000), "small": draw_risks(400, 1)}
    found = combine(tests | {"x": build_risks((5, 0, patients), (-9, patients, 0))})
    assert not found.influence.is_left_out or found.influence.network == "x"


@pytest.mark.parametrize("sizes", [(80_000, 2000), (80_000, 2000, 2000), (8000, 200, 200, 200), (2000,) * 4])
def test_honest_networks_of_unlike_size_and_case_mix_are_pooled(sizes):
    for seed in range(8):
        random = np.random.default_rng(seed)
        tests = {
            str(at): draw_risks(size, 10 * seed + at, random.uniform(-3.5, -0.5), random.uniform(0.8, 1.4))
            for at, size in enumerate(sizes)
        }
        pooled = CohortResult.compute(CohortStatistics.total(list(tests.values())))
        found = combine(tests)
        assert get_main(found.overall)[1].value == get_main(pooled)[1].value
        # A network that outweighs all others looks the same as one that only claims to.
        is_moved = abs(found.influence.without_it.value - get_main(pooled)[1].value) > 0.05
        assert found.overall == pooled or (is_moved and len(sizes) > 2)


def test_one_hospital_cannot_set_its_networks_metric_of_a_round():
    data = ModuleData(kind="tabular-classification", inputs=("age",), target="y", labels=("no", "yes"))
    noise = {"numerator_variance": 5, "denominator_variance": 10, "covariance": 5}
    honest = 2 * [build_sums("auroc", 75, 100, **noise)]
    for false in (build_sums("auroc", 0, BILLION, **noise), build_sums("auroc", 0, -BILLION, **noise)):
        assert compute_voter_metric(data, [*honest, false]) == compute_voter_metric(data, honest)
