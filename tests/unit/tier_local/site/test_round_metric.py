"""A round's noisy metric and the trivial result: their sensitivity, their intervals and hostile values."""

import math
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from scipy.special import expit

from contracts.task.data import ChatData
from contracts.validation import statistics
from contracts.validation.ratios import get_round_metric
from contracts.validation.results import CohortResult
from contracts.validation.statistics import CohortStatistics, MetricSums, TrivialSums
from contracts.validation.voter_metric import build_voter_metric, compute_voter_metric
from tests.unit.tier_local.site.test_validation import build_classifier, build_kind
from tier_local.learning.data.records import Message, Record
from tier_local.learning.kinds.base import TaskKind
from tier_local.learning.kinds.facts import score_facts
from tier_local.site import validation
from tier_local.site.validation import ScoredRecord, measure_privately, summarize_in_groups, summarize_round

NOISE = 2.3


def build_chat(limits, **data):
    """Stand in for a chat kind, which needs a tokenizer."""
    return SimpleNamespace(
        data=ChatData(kind="chat", max_tokens=64, **data),
        list_scores=lambda: limits | {"loss_nats": 8.0},
        sum_scores=partial(TaskKind.sum_scores, None),
        list_facts=lambda record: dict.fromkeys(record.messages[-1].content),
    )


def draw_risk(random):
    log_odds = random.normal(-2, 1)
    return int(random.random() < expit(log_odds)), {"log_odds": log_odds / 5}


def draw_label(random):
    return random.choice(3, p=[0.2, 0.5, 0.3]), {"accuracy": float(random.random() < 0.8)}


def draw_number(random):
    # The hospitals' mean is not the sample's.
    error, residual = random.normal(0, 2), random.normal(3, 3)
    return 0, {"mse": error**2, "mae": abs(error), "trivial": residual**2, "residual": residual}


def draw_survival(random):
    hazard, end = random.lognormal(-2, 1), random.uniform(0, 9)
    time = random.exponential(1 / hazard)
    return 0, {"c_index": hazard, "oe_ratio": hazard, "duration": min(time, end), "event": float(time < end)}


def draw_facts(random):
    expected = random.integers(4)
    correct = random.binomial(expected, 0.7)
    return 0, score_facts(correct, expected, expected)


def draw_text(random):
    return 0, {"loss_nats": random.gamma(4, 0.5), "trivial": random.gamma(6, 0.5)}


TASKS = {
    "auroc": (build_classifier, draw_risk, 0.5),
    "accuracy": (partial(build_kind, labels=["a", "b", "c"]), draw_label, 0.5),
    "rmse": (partial(build_kind, "regression", {"target_mean": 0, "loss_scale": 3}), draw_number, 3),
    "c_index": (
        partial(build_kind, "survival", {"times": [9], "initial_hazards": [0.1]}, event="died"),
        draw_survival,
        0.5,
    ),
    "f1": (partial(build_chat, {"f1": 1.0}, json_schema={"type": "object"}), draw_facts, 0),
    "loss_nats": (partial(build_chat, {"chrf": 100.0}), draw_text, 3),
}


def draw_cohort(name, random, count):
    rows = (TASKS[name][1](random) for _ in range(count))
    return [ScoredRecord(b"%d" % at, label, {}, scores) for at, (label, scores) in enumerate(rows)]


@contextmanager
def record_release():
    """Yield the list of the noiseless values, each divided by its noise."""
    scaled = []
    with patch.object(validation, "_add_noise", lambda value, std: scaled.append(value / std) or value):
        yield scaled


def draw_extreme(name, random):
    label, scores = TASKS[name][1](random)
    limit = {"rmse": 144, "loss_nats": 8}.get(name, 1)
    values = [0, limit, math.inf, random.uniform(0, limit)]
    scores = {key: random.choice([0, 1] if key == "event" else values) for key in scores}
    if "residual" in scores:
        scores["residual"] *= random.choice([-1, 1])
    if name == "auroc":
        label = random.integers(2)
    return label, {key: value for key, value in scores.items() if name == "c_index" or random.random() < 0.9}


@pytest.mark.parametrize("is_final", [False, True], ids=["round", "validation"])
@pytest.mark.parametrize("name", TASKS)
def test_one_more_patient_stays_within_the_sensitivity(name, is_final, monkeypatch):
    kind, random, norms = TASKS[name][0](), np.random.default_rng(0), []
    monkeypatch.setattr(statistics, "MAX_EXTRACTED", 5)
    privacy = SimpleNamespace(unit="patient", vote_noise_multiplier=NOISE, validation_noise_multiplier=NOISE)
    spec = SimpleNamespace(privacy=privacy, data=kind.data)

    def score(adapter, examples, _, generate):
        if adapter is None:
            return [{"loss_nats": each.get("trivial", 8)} for each in examples]
        hidden = ("f1", "exact_match") if name == "f1" and not generate else ()
        return [{key: each[key] for key in each if key not in hidden} for each in examples]

    def release(rows):
        records = [Record((), label, patient, {"age": 1}) for patient, label, _ in rows]
        dataset = SimpleNamespace(records=records, examples=[scores for *_, scores in rows])
        arguments = SimpleNamespace(score=score), {}, dataset, print
        with record_release() as scaled:
            if is_final:
                validation.summarize_privately(kind, validation.score_records(spec, *arguments, 5), privacy)
            else:
                measure_privately(spec, kind, *arguments)
        return np.array(scaled)

    for _ in range(150):
        rows = [(random.bytes(8), *draw_extreme(name, random)) for _ in range(random.integers(12))]
        patient = random.bytes(8)
        added = [(patient, *draw_extreme(name, random)) for _ in range(random.integers(1, 4))]
        norms.append(NOISE * np.linalg.norm(release(rows + added) - release(rows)))
    assert 0.5 < max(norms) <= 1 + 1e-9


def test_the_worst_patient_for_a_c_index_stays_within_the_sensitivity():
    def create(hazard, duration):
        return ScoredRecord(b"", 0, {}, {"c_index": hazard, "duration": duration, "event": 1})

    kind, discordant = TASKS["c_index"][0](), [create(at, at) for at in range(1, 500)]
    with record_release() as scaled:
        for cohort in (discordant, [*discordant, create(999, 0)]):
            summarize_round(kind, cohort, 1)
    before, after = np.reshape(scaled, (2, -1))
    assert 0.99 < np.linalg.norm(after - before) <= 1


@pytest.mark.parametrize("patients", [60, 400])
@pytest.mark.parametrize("name", TASKS)
def test_intervals_cover_the_metric_and_its_distance_from_the_trivial_result(name, patients, monkeypatch):
    (build, _, trivial), random = TASKS[name], np.random.default_rng(0)
    monkeypatch.setattr(validation, "sample_gaussian", lambda count, std: random.normal(0, std, count))
    kind, everyone = build(), np.array(draw_cohort(name, random, 8000))
    true = build_voter_metric(kind.data, summarize_in_groups(kind, everyone.tolist(), 1).test, "probes")
    assert (true.name, true.trivial, true.has_noise) == (name, pytest.approx(trivial, rel=0.03), False)
    results = [
        compute_voter_metric(kind.data, [summarize_round(kind, each.tolist(), NOISE) for each in sites])
        for sites in random.choice(everyone, (150, 2, patients))
    ]
    assert {(each.name, each.source, each.has_noise) for each in results} == {(name, "heldout", True)}
    assert np.mean([each.low <= true.value <= each.high for each in results]) >= 0.92
    if patients > 100:
        assert np.median([each.value for each in results]) == pytest.approx(true.value, rel=0.04)
        assert np.median([each.trivial for each in results]) == pytest.approx(true.trivial, rel=0.04)
        assert np.mean([not each.low <= each.trivial <= each.high for each in results]) >= 0.95


@pytest.mark.parametrize("name", ["accuracy", "rmse", "loss_nats"])
def test_the_trivial_prediction_is_not_told_from_the_trivial_result(name, monkeypatch):
    kind, random = TASKS[name][0](), np.random.default_rng(0)
    monkeypatch.setattr(validation, "sample_gaussian", lambda count, std: random.normal(0, std, count))
    for each in (cohort := draw_cohort(name, random, 128)):
        own = {"accuracy": float(each.label == 1), "rmse": (each.scores.get("residual", 0) - 3) ** 2}
        each.scores[get_round_metric(kind.data)] = own.get(name, each.scores.get("trivial"))
    results = [compute_voter_metric(kind.data, [summarize_round(kind, cohort, NOISE)]) for _ in range(200)]
    assert np.mean([each.low <= each.trivial <= each.high for each in results]) >= 0.93


def test_the_luckiest_of_many_equally_frequent_labels_does_not_set_the_trivial_accuracy(monkeypatch):
    kind, random = build_kind(labels=list("abcdefghij")), np.random.default_rng(0)
    monkeypatch.setattr(validation, "sample_gaussian", lambda count, std: random.normal(0, std, count))
    cohort = [ScoredRecord(b"%d" % at, at % 10, {}, {"accuracy": 0}) for at in range(100)]
    results = [compute_voter_metric(kind.data, [summarize_round(kind, cohort, NOISE)]) for _ in range(100)]
    assert np.mean([each.trivial for each in results]) == pytest.approx(0.1, abs=0.025)


@pytest.mark.parametrize("name", TASKS)
def test_a_validation_has_the_same_trivial_result_with_and_without_noise(name):
    (build, _, trivial), cohort = TASKS[name], draw_cohort(name, np.random.default_rng(0), 4000)
    kind, settings = build(), SimpleNamespace(validation_noise_multiplier=1)
    for site in (
        summarize_in_groups(kind, cohort, 5),
        validation.summarize_privately(kind, cohort, settings),
    ):
        found = CohortResult.compute(site.test).baselines[name]
        assert found == pytest.approx(trivial, rel=0.05, abs=0.01)


def score_letters(completion, reference, patient=0):
    """Score a record whose facts are letters."""
    scores = score_facts(len(set(completion) & set(reference)), len(completion), len(reference))
    record = Record((Message(role="assistant", content=reference),), 0)
    return ScoredRecord(b"%d" % patient, 0, {}, scores | {"exact_match": 0}, record)


def build_extractor():
    return build_chat(dict.fromkeys(["f1", "exact_match", "truncated"], 1.0), json_schema={"type": "object"})


def test_replacing_a_patient_moves_the_best_constant_within_its_share_of_the_budget():
    kind, random, norms = build_extractor(), np.random.default_rng(0), []

    def draw():
        texts = ("".join(random.permutation(list("abcdefgh"))[: random.choice([0, 1, 2, 8])]) for _ in "12")
        return score_letters(*texts)

    def release(cohort):
        with record_release() as scaled:
            validation.summarize_privately(kind, cohort, SimpleNamespace(validation_noise_multiplier=1))
        return np.array(scaled)

    for _ in range(400):
        others = [draw()] * random.integers(9) + [draw() for _ in range(random.integers(4))]
        change = release([*others, draw()]) - release([*others, *[draw()] * random.integers(2)])
        # It follows the two sums of the F1, and has the shares of three squares, of 13 sums in all.
        norms.append(abs(change[2]) * math.sqrt(13 / 3))
    assert 0.4 < max(norms) <= 1 + 1e-9


@pytest.mark.parametrize("completion", ["", "a", "ab", "abcdef", None])
def test_no_constant_extraction_is_called_better_than_the_trivial_answer(completion, monkeypatch):
    kind, random = build_extractor(), np.random.default_rng(0)
    monkeypatch.setattr(validation, "sample_gaussian", lambda count, std: random.normal(0, std, count))
    references = random.choice(["", "a", "ab", "ac", "def"], 128)
    cohort = [
        score_letters(each if completion is None else completion, each, at)
        for at, each in enumerate(references)
    ]
    exact = CohortResult.compute(summarize_in_groups(kind, cohort, 5).test)
    assert exact.comparison.verdict == ("better" if completion is None else "no better")
    found, expected = (sum(map(len, each)) for each in (["a"] * 128, references))
    best = 2 * sum("a" in each for each in references) / (found + expected)
    assert exact.baselines["f1"] == pytest.approx(best, rel=1e-4)
    settings = SimpleNamespace(validation_noise_multiplier=1)
    sites = [validation.summarize_privately(kind, cohort, settings).test for _ in range(100)]
    share = np.mean([CohortResult.compute(each).comparison.verdict == "better" for each in sites])
    assert share > 0.9 if completion is None else share < 0.05


def test_an_f1_of_0_3_0_keeps_its_meaning_and_is_not_added_to_one_of_facts():
    stored = '{"metrics":{"f1":{"numerator":40,"denominator":80,"squares":40,"trivial":{"numerators":[40]}}}}'
    old = CohortStatistics.model_validate_json(stored)
    found = CohortResult.compute(CohortStatistics.total([old, old]))
    assert (found.metrics["f1"].value, found.baselines, found.is_micro_f1) == (0.5, {"f1": 0.5}, False)
    assert found.comparison.verdict == "no better"
    new = summarize_in_groups(build_extractor(), [score_letters("", "a", at) for at in range(9)], 5).test
    found = CohortResult.compute(CohortStatistics.total([old, new]))
    assert (found.metrics["f1"].value, found.is_micro_f1) == (0, True)


def test_valid_json_does_not_become_the_headline_if_few_patients_have_a_fact():
    kind, cohort = build_extractor(), [score_letters("", "a" * (at < 2), at) for at in range(30)]
    assert not CohortResult.compute(summarize_in_groups(kind, cohort, 5).test, data=kind.data).metrics


@pytest.mark.parametrize(
    ("counts", "shown"),
    [((20, 9, 0), (20, 9, 0)), ((20, 4, 2), (20, 3, 3)), ((20, 9, 1), (18.5, 9, 2.5))],
)
def test_no_label_count_shows_a_few_patients(counts, shown):
    labels = np.repeat(range(3), counts)
    cohort = [ScoredRecord(b"%d" % at, label, {}, {"accuracy": 1}) for at, label in enumerate(labels)]
    found = summarize_in_groups(TASKS["accuracy"][0](), cohort, 5)
    assert found.test.metrics["accuracy"].trivial.numerators == shown


@pytest.mark.parametrize("name", TASKS)
def test_a_hospital_without_patients_reports_noise_and_gets_the_whole_range(name, monkeypatch):
    monkeypatch.setattr(validation, "_add_noise", lambda value, _: value + 1)
    kind = TASKS[name][0]()
    found = compute_voter_metric(kind.data, [summarize_round(kind, [], NOISE)])
    assert (found.low, found.high) == (0, pytest.approx({"rmse": 12, "loss_nats": 8}.get(name, 1), rel=1e-3))
    assert (
        compute_voter_metric(kind.data, []) is compute_voter_metric(kind.data, [CohortStatistics()]) is None
    )


SIZES = st.sampled_from([0, 5e-324, 1e-9, 1, 50, 1e9, 9e99])
VALUES = SIZES | SIZES.map(lambda each: -each)
TRIVIAL_SUMS = st.builds(
    TrivialSums,
    numerators=st.lists(VALUES, min_size=1, max_size=2),
    residual=VALUES,
    **dict.fromkeys(["numerator_variance", "residual_variance"], SIZES),
)
SUMS = st.builds(
    MetricSums,
    trivial=st.none() | TRIVIAL_SUMS,
    **dict.fromkeys(["numerator", "denominator", "squares"], VALUES),
    **dict.fromkeys(["numerator_variance", "denominator_variance", "covariance"], SIZES),
)


@pytest.mark.parametrize("name", ["auroc", "accuracy", "rmse", "loss_nats"])
@given(reports=st.lists(SUMS, max_size=3))
def test_no_values_of_the_sites_raise(name, reports):
    data = TASKS[name][0]().data
    cohorts = [CohortStatistics(metrics={get_round_metric(data): each}) for each in reports]
    found = compute_voter_metric(data, cohorts)
    assert found is None or found.low <= found.value <= found.high
