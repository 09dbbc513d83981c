"""The study report and its plots, also for reports that no honest network would send."""

import random
import re
from xml.etree import ElementTree

import pytest

from collegium.study.plots import MAX_FOREST_ROWS, Axis, CurvePlots, Forest, ForestColumn
from collegium.study.report import Study
from contracts.api.models import NetworkReportResponse
from contracts.api.statistics import DatasetStatistics
from contracts.task.privacy import DifferentialPrivacy
from contracts.task.probes import Probes
from contracts.validation.estimates import Estimate
from contracts.validation.results import Validation
from contracts.validation.statistics import (
    CohortStatistics,
    MetricSums,
    NetworkValidation,
    RiskBin,
    ValidationStatistics,
)
from tests.support.orchestrator_rig import task_spec
from tests.support.task_specs import changed, to_tabular
from tests.support.validation_reports import COHORT, build_report
from tier_local.learning.data.records import Record
from tier_local.site import statistics as site_statistics
from tier_local.site.records import Excluded

SPEC = to_tabular(task_spec())
REPORT = build_report(SPEC.digest, "0x" + "ab" * 32, bias=1.5)
MAX_COUNT = (1 << 40) - 1
NOISE = dict.fromkeys(("noise_multiplier", "vote_noise_multiplier", "statistics_noise_multiplier"), 2.0)
LIMITS = dict.fromkeys(("max_steps", "max_votes", "max_statistics"), 10)
PRIVACY = DifferentialPrivacy(unit="patient", epsilon=8, delta=1e-5, sample_rate=0.1, **NOISE, **LIMITS)
PROBES = Probes(digest=SPEC.digest, size_bytes=9999, records=777)


def test_the_report_has_every_item_result_and_digest() -> None:
    validation = Validation.combine({"north": REPORT})
    html = Study(SPEC, validation).render()
    items = " ".join(re.findall(r'class="item">([^<]*)', html))
    assert set(map(int, re.findall(r"\d+", items))) == set(range(1, 28))
    for each in validation.overall.metrics.values():
        assert f"{each.value:.3f} ({each.low:.3f} to {each.high:.3f})" in html
    for text in (SPEC.digest, REPORT.model_digest, "6,190 records", "40 excluded", "4,230", "5,700"):
        assert text in html
    assert not re.search(r"<script|<link|src=|href=|url\(", html)


def test_a_private_task_states_its_epsilon() -> None:
    spec = SPEC.model_copy(update={"privacy": PRIVACY})
    html = Study(spec, Validation.combine({"north": REPORT}), epsilon_spent={"north": 7.25}).render()
    for text in ("ε = 8", "7.25 in north"):
        assert text in html
    cohort = REPORT.cohort.model_copy(update={"records": 6000, "excluded": {"rejected": 500, "withdrawn": 3}})
    html = Study(spec, Validation.combine({"north": REPORT.model_copy(update={"cohort": cohort})})).render()
    assert "6,500 patients" in html, "three withdrawals could be noise alone"


@pytest.mark.parametrize("has_noise", [False, True])
@pytest.mark.parametrize("rare", [[5, *[4] * 19], [5, *[0] * 19], [20] * 20])
def test_the_range_of_a_rare_value_has_its_true_count(
    rare: list[int], has_noise: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng, sites = random.Random(0), []
    monkeypatch.setattr(site_statistics, "sample_gaussian", lambda _, std: [rng.gauss(0, std)])
    count = site_statistics.compute_private_statistics if has_noise else site_statistics.compute_statistics
    for own in rare:
        records = [Record((), int(at < own), b"%d" % at) for at in range(53)]
        binned = [site_statistics.BinnedRecord(each, False, {}) for each in records]
        sites.append(count({}, ["common", "rare"], binned, Excluded(), PRIVACY if has_noise else 5))
    report = REPORT.model_copy(update={"cohort": DatasetStatistics.total(sites)})
    spec = SPEC.model_copy(update={"privacy": PRIVACY if has_noise else None})
    row = re.search(r">rare</th>(.*?)</tr>", Study(spec, Validation.combine({"north": report})).render())[1]
    low, high, min_percent, max_percent = map(float, re.findall(r"[\d.]+", row))
    assert low <= sum(rare) <= high <= low + 120
    assert min_percent <= round(100 * sum(rare) / (20 * 53), 1) <= max_percent


@pytest.mark.parametrize(
    ("privacy", "probes"), [(None, None), (None, PROBES), (PRIVACY, PROBES), (PRIVACY, None)]
)
def test_the_methods_name_the_records_that_voters_scored_on(
    privacy: DifferentialPrivacy | None, probes: Probes | None
) -> None:
    spec = SPEC.model_copy(update={"privacy": privacy, "probes": probes})
    html = Study(spec, Validation.combine({"north": REPORT})).render()
    methods = html.partition("Use of the data")[2].partition("Recalibration")[0]
    assert ("validation part" in methods) == spec.votes_on_patients
    assert ("777" in methods) == (probes is not None)


def test_all_text_is_escaped() -> None:
    attack = '"><script>{0}%s'
    statistics = REPORT.statistics.model_copy(
        update={"subgroups": {attack: {attack: REPORT.statistics.test}}}
    )
    cohort = COHORT.model_copy(update={"labels": {attack: 5}, "features": {attack: {attack: 5}}})
    validation = Validation.combine(
        {attack: REPORT.model_copy(update={"statistics": statistics, "cohort": cohort})}
    )
    column = {"type": "string", "unit": attack, "description": attack, "categories": [attack, "b"]}
    data = {
        "inputs": [attack],
        "dictionary": {attack: column},
        "subgroups": {attack: {}},
        "options": {attack: attack},
    }
    spec = changed(SPEC, purpose=attack, data=SPEC.data.model_dump(mode="json") | data)
    html = Study(spec, validation, missing_networks=[attack], warnings=[attack]).render()
    assert "<script" not in html
    assert "&amp;lt;" not in html
    plot = CurvePlots(validation.overall.curves, lambda *_: attack).roc(attack, attack, attack)
    assert ElementTree.fromstring(plot).get("aria-label") == attack


def test_an_interval_is_drawn_to_scale_and_cut_with_an_arrow() -> None:
    column = ForestColumn("oe_ratio", Axis((0.25, 1, 4), 2, is_log=True), 1)
    drawn = ElementTree.fromstring(column.draw(Estimate(value=2, low=0.5, high=8)))
    assert [(each.get("x1"), each.get("x2")) for each in drawn.iter("line")] == [
        ("50.0%", "50.0%"),
        ("30.0%", "90.0%"),
    ]
    assert [each.get("x") for each in drawn.findall("g/svg")] == ["90.0%", "70.0%"]


def test_one_network_cannot_push_others_out_of_the_forest_plot() -> None:
    hospitals = {f"h{number}": CohortStatistics() for number in range(MAX_FOREST_ROWS)}
    forest = Forest.from_sites(
        Validation.combine({"a": REPORT.model_copy(update={"hospitals": hospitals}), "b": REPORT})
    )
    assert (forest.omitted, forest.rows[-1].name) == (2, "rural")


def draw_extremes(rng: random.Random) -> CohortStatistics:
    def count() -> int:
        return rng.choice([0, 1, 5, 6, 50, 1000, -1, -5, -50, MAX_COUNT, MAX_COUNT, -MAX_COUNT])

    def size() -> float:
        return rng.choice([0, 0, 0, 1, 2, 1e-300, 1e12, 9e99])

    risks = [
        RiskBin(
            log_odds=rng.choice([-16, -2, 0, 0.01, 1, 16]),
            spread=rng.choice([0, 0, 0.01, 16]),
            events=count(),
            non_events=count(),
        )
        for _ in range(rng.randrange(5))
    ]
    metrics = {
        name: MetricSums(
            **{key: size() * rng.choice([1, 1, -1]) for key in ("numerator", "denominator", "squares")},
            numerator_variance=size(),
            denominator_variance=size(),
        )
        for name in rng.sample(["accuracy", "mse", "oe_ratio", "auroc", "items"], 2)
    }
    return CohortStatistics(
        patients=count(),
        records=count(),
        record_pairs=count(),
        risks=risks,
        metrics=metrics,
        noise_variance=size(),
    )


@pytest.mark.parametrize("seed", range(30))
def test_extreme_reports_give_a_result_that_can_be_stored_and_shown(seed: int) -> None:
    rng, reports = random.Random(seed), {}
    for name in "ab"[: 1 + seed % 2]:
        statistics = ValidationStatistics(sites=0, test=draw_extremes(rng))
        labels = {f"{name}{number}": MAX_COUNT for number in range(600)}
        cohort = COHORT.model_copy(update={"records": rng.choice([0, MAX_COUNT]), "labels": labels})
        changes = {"statistics": statistics, "hospitals": {"h": draw_extremes(rng)}, "cohort": cohort}
        reports[name] = REPORT.model_copy(update=changes)
    stored = Validation.model_validate_json(Validation.combine(reports).model_dump_json())
    assert not re.search(r"\b(nan|inf)\b", Study(SPEC, stored).render())


def test_each_network_gets_its_own_calibration_curve_and_net_benefit() -> None:
    other = build_report(SPEC.digest, REPORT.model_digest, bias=-1)
    validation = Validation.combine({"north": REPORT, "south": other})
    html = Study(SPEC, validation).render()
    north, south = (each.result.curves for each in validation.networks.values())
    assert north.calibration != south.calibration
    assert north.roc == ()
    for name, curves in (("north", north), ("south", south)):
        assert f'aria-label="Calibration, {name}"' in html
        benefit = curves.net_benefit[0].model
        assert f"{benefit.value:.2f} ({benefit.low:.2f} to {benefit.high:.2f})" in html


def test_the_abstract_keeps_internal_and_external_validation_apart() -> None:
    def build(external_sites: int, bias: float) -> NetworkValidation:
        report = build_report(SPEC.digest, REPORT.model_digest, bias=bias)
        statistics = report.statistics.model_copy(update={"external_sites": external_sites})
        return report.model_copy(update={"statistics": statistics})

    validation = Validation.combine({"north": build(0, 0), "south": build(3, 1)})
    abstract, _ = Study(SPEC, validation).render().split("Background and objectives")
    for role, network in (("internal", "north"), ("external", "south")):
        assert validation.roles[role] == validation.networks[network].result
        assert f"{validation.roles[role].metrics['oe_ratio'].value:.3f}" in abstract
    assert not Validation.combine({"north": build(0, 0), "south": build(3, 1), "mixed": build(1, 0)}).roles


def test_the_abstract_counts_who_trained_and_who_gave_test_patients() -> None:
    empty = ValidationStatistics(sites=1, test=CohortStatistics())
    reports = {
        "north": REPORT.model_copy(
            update={"statistics": ValidationStatistics.total([REPORT.statistics, empty])}
        ),
        "south": REPORT.model_copy(update={"statistics": ValidationStatistics.total([empty, empty])}),
    }
    report = NetworkReportResponse(
        network="north",
        sites=2,
        records=190,
        steps_per_site=1,
        first_loss_nats=1,
        last_loss_nats=1,
        seconds=1,
    )

    def count(*trainers: NetworkReportResponse | None) -> list[str]:
        html = Study(SPEC, Validation.combine(reports), trainers=trainers).render()
        abstract, _ = html.split("Background and objectives")
        return re.findall(r"(?:at least )?\d+ (?:network|site|record)", abstract)

    tested = f"{REPORT.statistics.sites} site"
    assert count(report, report) == ["2 network", "4 site", "380 record", tested]
    assert count(report, None) == ["2 network", "at least 2 site", tested]


def test_a_table_that_would_be_mostly_noise_is_left_out() -> None:
    spec = SPEC.model_copy(update={"privacy": PRIVACY})
    features = {"sex": {"female": 100, "male": 100}, "ward": {f"ward-{at}": 10 for at in range(20)}}
    cohort = COHORT.model_copy(update={"records": 200, "features": features})
    html = Study(spec, Validation.combine({"north": REPORT.model_copy(update={"cohort": cohort})})).render()
    assert "female" in html
    assert "ward-1" not in html


@pytest.mark.parametrize("features", [1, 3, 40])
@pytest.mark.parametrize("strata", [["all"], ["no", "yes"]])
def test_one_patient_stays_within_the_sensitivity_of_the_counts(
    features: int, strata: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    stds: list[float] = []
    monkeypatch.setattr(site_statistics, "sample_gaussian", lambda _, std: stds.append(std) or [0])
    bins = {str(at): ["only"] for at in range(features)}
    site_statistics.compute_private_statistics(bins, strata, [], Excluded(), PRIVACY, event="0")
    # A patient is in the total, one part, any one label, and one bin of each feature.
    own = [min(stds)] * (1 + len(strata)) + stds[-features:]
    assert sum(each**-2 for each in own) <= PRIVACY.statistics_noise_multiplier**-2 + 1e-9
