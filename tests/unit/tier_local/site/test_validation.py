"""The protection of a site's validation results, and what it costs in accuracy."""

from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest
from scipy.special import expit
from sklearn.metrics import roc_auc_score

from contracts.validation.results import CohortResult
from contracts.validation.risks import RiskTable
from contracts.validation.statistics import ValidationStatistics
from tier_local.learning.data.records import Record
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.sample import parse_data
from tier_local.site import validation
from tier_local.site.validation import ScoredRecord, summarize_in_groups, summarize_privately

NOISE = SimpleNamespace(validation_noise_multiplier=0.9, vote_noise_multiplier=2.5)
SUBGROUPS = {"ward": {"cuts": [1, 2]}, "floor": {"cuts": [1]}}


def build_kind(name="classification", options=(), **data):
    options = {"features": {"age": {"mean": 60, "std": 15}}, **dict(options)}
    section = {"kind": f"tabular-{name}", "inputs": ["age"], "target": "y", "options": options}
    return load_kind(parse_data(section | data), None)


build_classifier = partial(build_kind, labels=["no", "yes"], stratum_weights={"no": 0.92, "yes": 0.08})


def draw(count, seed=0, slope=1.0, mean=-3, std=1.3):
    random = np.random.default_rng(seed)
    log_odds = random.normal(mean, std, count)
    events = random.random(count) < expit(-3 + slope * (log_odds + 3))
    return [ScoredRecord(b"%d" % at, bool(events[at]), {}, {"log_odds": log_odds[at]}) for at in range(count)]


def compute(sites):
    return CohortResult.compute(ValidationStatistics.total(sites).test)


def exact_auroc(records):
    return roc_auc_score([each.has_event for each in records], [each.scores["log_odds"] for each in records])


@pytest.mark.parametrize("slope", [1, 0, -1], ids=["good", "useless", "reversed"])
def test_hospitals_with_one_or_two_events_lose_none_of_them(slope):
    kind, records = build_classifier(), draw(23_000, slope=slope)
    sites = [summarize_in_groups(kind, records[at::1000], 5) for at in range(1000)]
    assert min(each.events + each.non_events for site in sites for each in site.test.risks) >= 5
    found = compute(sites)
    assert (found.records, found.events) == (23_000, sum(each.has_event for each in records))
    assert found.metrics["auroc"].value == pytest.approx(exact_auroc(records), abs=0.007)
    assert found.metrics["calibration_slope"].value == pytest.approx(slope, abs=0.1)
    mean_risk = np.mean([expit(each.scores["log_odds"]) for each in records])
    assert found.metrics["mean_risk"].value == pytest.approx(mean_risk, rel=0.01)


def test_bins_count_patients_and_not_records():
    frequent = [ScoredRecord(b"x", True, {}, {"log_odds": 5 + at}) for at in range(8)]
    assert summarize_in_groups(build_classifier(), frequent + draw(3), 5).test.risks == ()
    *_, highest = summarize_in_groups(build_classifier(), frequent + draw(30), 5).test.risks
    assert highest.events + highest.non_events == 8 + 4


def test_equal_risks_are_not_told_apart_by_the_order_of_the_file():
    records = [ScoredRecord(b"%d" % at, at < 20, {}, {"log_odds": -1}) for at in range(100)]
    assert compute([summarize_in_groups(build_classifier(), records, 5)]).metrics["auroc"].value == 0.5


@pytest.mark.parametrize(
    ("wards", "lower_floor", "shown"),
    [((10, 10, 10), 15, [10, 10, 10]), ((20, 8, 2), 10, [20, 0, 0]), ((10, 10, 10), 11, [0, 10, 10])],
)
def test_no_subgroup_gives_a_small_group_by_subtraction(wards, lower_floor, shown):
    names = (kind := build_classifier(subgroups=SUBGROUPS)).data.list_subgroups()
    for at, (record, ward) in enumerate(
        zip(records := draw(30), np.repeat(names["ward"], wards), strict=True)
    ):
        record.groups.update(ward=ward, floor=names["floor"][at >= lower_floor])
    found = summarize_in_groups(kind, records, 5)
    assert [each.patients for each in found.subgroups["ward"].values()] == shown


def test_no_subgroup_isolates_one_of_the_few_records_with_a_score():
    kind = build_kind("regression", {"target_mean": 0, "loss_scale": 3}, subgroups=SUBGROUPS)
    floors = kind.data.list_subgroups()["floor"]
    records = [
        ScoredRecord(
            b"%d" % at, False, {"floor": floors[at >= 10]}, {"mae" if at < 11 else "mse": 1, "loss_nats": 1}
        )
        for at in range(20)
    ]
    found = summarize_in_groups(kind, records, 5)
    assert "mae" in found.test.metrics
    assert found.subgroups["floor"][floors[0]].metrics.keys() == {"loss_nats"}


def test_a_few_frequent_patients_widen_the_intervals_by_their_weight():
    records = draw(100)
    site = summarize_in_groups(build_classifier(), records + 7 * records[:10], 5)
    assert ValidationStatistics.total([site, site]).test.design_effect == pytest.approx((90 + 640) / 170)


@pytest.mark.parametrize(("patient", "count"), [(None, 20), (b"x", 8)])
def test_equal_rows_are_limited_only_if_they_name_one_patient(patient, count):
    spec = SimpleNamespace(privacy=None, data=build_classifier().data)
    learner = SimpleNamespace(score=lambda _, examples, *__: examples)
    dataset = SimpleNamespace(
        records=[Record((), 0, patient, {"age": 1})] * 20, examples=[{"log_odds": 0}] * 20
    )
    assert len(validation.score_records(spec, learner, {}, dataset, print)) == count


@pytest.mark.parametrize(
    ("mean", "std", "data"),
    [(-2.7, 0.02, {}), (-2.7, 0.1, {}), (-8.5, 1, {}), (-6, 1.3, {"stratum_weights": "examples"})],
    ids=["constant", "narrow", "beyond the bins", "rare"],
)
def test_fixed_bins_do_not_make_a_calibrated_model_look_biased(mean, std, data, monkeypatch):
    monkeypatch.setattr(validation, "_add_noise", lambda value, _: value)
    site = summarize_privately(build_classifier(**data), draw(50_000, mean=mean, std=std), NOISE)
    table = RiskTable.from_statistics(site.test)
    assert (ratio := table.compute_metrics()["oe_ratio"]).low < 1 < ratio.high


def test_fixed_bins_still_show_overconfidence():
    site = summarize_privately(build_classifier(), draw(10_000, slope=0.3, mean=-9, std=6), NOISE)
    assert compute([site]).metrics["calibration_slope"].value < 0.6


def test_noise_adds_no_events_and_is_inside_the_intervals(monkeypatch):
    random, kind = np.random.default_rng(0), build_classifier()
    monkeypatch.setattr(validation, "sample_gaussian", lambda count, std: random.normal(0, std, count))
    results = [
        compute([summarize_privately(kind, records[at::12], NOISE) for at in range(12)]).metrics
        for records in map(partial(draw, 1500), range(100))
    ]
    for name, true in {"auroc": exact_auroc(draw(100_000)), "oe_ratio": 1}.items():
        assert np.mean([each[name].value for each in results]) == pytest.approx(true, rel=0.04)
        assert np.mean([each[name].low < true < each[name].high for each in results]) >= 0.9


@pytest.mark.parametrize(
    "build",
    [
        build_classifier,
        partial(build_kind, "regression", {"target_mean": 0, "loss_scale": 3}),
        partial(build_kind, "survival", {"times": [9], "initial_hazards": [0.1]}, event="died"),
    ],
)
@pytest.mark.parametrize("subgroups", [{}, SUBGROUPS])
def test_one_patient_stays_within_the_sensitivity(build, subgroups, monkeypatch):
    kind, scaled = build(subgroups=subgroups), []
    monkeypatch.setattr(validation, "_add_noise", lambda value, std: scaled.append(value / std) or value)
    groups = {column: names[0] for column, names in kind.data.list_subgroups().items()}

    def create(value, duration):
        scores = dict.fromkeys(["log_odds", *kind.list_scores()], value) | {"duration": duration, "event": 1}
        return ScoredRecord(b"%d" % duration, True, groups, scores)

    others = [create(at / 100, at) for at in range(1, 50)]
    for cohort in (others, [*others, create(np.inf, 0)]):
        summarize_privately(kind, cohort, NOISE)
    before, after = np.reshape(scaled, (2, -1))
    assert 0.7 < np.linalg.norm(after - before) * NOISE.validation_noise_multiplier <= 1 + 1e-9
