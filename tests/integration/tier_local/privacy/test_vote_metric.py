"""A vote gives the aggregate's accuracy or AUROC. That changes no loss, and no party can stretch it."""

from dataclasses import replace
from pathlib import Path
from statistics import NormalDist

import numpy as np
import pytest

import collegium
from contracts.api.rounds import VoterMetric
from contracts.task import TaskSpec
from contracts.validation.risks import RiskTable
from tests.support.local_policies import make_private
from tier_local.aggregation.votes import compute_heldout_metric, sum_votes
from tier_local.learning.run import Run
from tier_local.learning.training.scoring import StratumSums

pytestmark = pytest.mark.usefixtures("no_memory_limit")
NOISE = np.random.default_rng(0).normal(0, 0.4, 900)
ROWS = [
    {"patient_id": at, "score": round(at % 3 + noise, 3), "label": "abc"[at % 3]}
    for at, noise in enumerate(NOISE)
]
RISK_ROWS = [
    {"patient_id": at, "score": round(0.5 * (at % 5 == 0) + noise, 3), "label": "no" if at % 5 else "yes"}
    for at, noise in enumerate(NOISE)
]
BEST_AUROC = NormalDist().cdf(0.5 / 0.4 / 2**0.5)


@pytest.fixture(scope="module")
def task() -> collegium.Task:
    return collegium.draft(ROWS, kind="tabular-classification", rounds=1, private=False)


@pytest.fixture(scope="module")
def risk_task() -> collegium.Task:
    return collegium.draft(RISK_ROWS, kind="tabular-classification", rounds=1, private=False)


def simulate(task: collegium.Task, out: Path) -> Run:
    return collegium.simulate(task, ROWS, out=out, networks=3, hospitals=3, validate=False)


def test_the_accuracy_is_the_same_with_masks_and_changes_no_result(
    task: collegium.Task, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (plain,) = simulate(task, tmp_path / "plain").rounds
    metric = plain.voter_metric
    assert (metric.name, metric.source) == ("accuracy", "heldout")
    assert 1 / 3 < metric.low < metric.value < metric.high < 1
    assert metric.initial.low < 1 / 3 < metric.initial.high

    (masked,) = simulate(task.update(training={"secure_aggregation": True}), tmp_path / "masked").rounds
    assert masked.voter_metric.value == pytest.approx(metric.value, abs=0.1)
    assert masked.voter_metric.initial == metric.initial

    monkeypatch.setattr(TaskSpec, "heldout_metric", None)
    assert simulate(task, tmp_path / "without").rounds[0] == plain.model_copy(update={"voter_metric": None})


def test_two_labels_get_their_auroc(risk_task: collegium.Task, tmp_path: Path) -> None:
    metric = (
        collegium.simulate(risk_task, RISK_ROWS, out=tmp_path / "run", validate=False).rounds[0].voter_metric
    )
    assert (metric.name, metric.source) == ("auroc", "heldout")
    assert metric.low < BEST_AUROC < metric.high
    assert metric.value == pytest.approx(BEST_AUROC, abs=0.1)
    # Each hospital rounds to a whole number of its few records.
    assert metric.initial.value == pytest.approx(0.5, abs=0.05)


def test_no_auroc_gives_the_rank_of_a_few_patients(risk_task: collegium.Task, tmp_path: Path) -> None:
    policy = {"min_group_records": 20}
    run = collegium.simulate(risk_task, RISK_ROWS, out=tmp_path / "run", validate=False, policy=policy)
    assert (run.rounds[0].outcome, run.rounds[0].voter_metric) == ("final", None)


def test_the_aurocs_interval_holds_the_truth_although_events_are_few(risk_task: collegium.Task) -> None:
    generator, covered = np.random.default_rng(0), 0

    def vote(records: int) -> StratumSums:
        events = np.arange(records) % 5 == 0
        table = RiskTable.from_records(0.5 * events + generator.normal(0, 0.4, records), events)
        weight = 2 * int(events.sum())
        correct = round(weight * table.compute_discrimination()["auroc"].value)
        return replace(
            StratumSums.zeros(2), pooled_records=records, classified_records=weight, correct_records=correct
        )

    for _ in range(400):
        metric = compute_heldout_metric(risk_task.spec, sum_votes([vote(20), vote(40), vote(60)]))
        covered += metric.low < BEST_AUROC < metric.high
    assert covered >= 0.95 * 400


def test_a_private_task_reports_no_accuracy(task: collegium.Task) -> None:
    private = make_private(task.spec, max_steps=task.spec.training.steps)
    assert (task.spec.heldout_metric, private.heldout_metric) == ("accuracy", None)


@pytest.mark.parametrize(("classified", "correct"), [(100, 2**53), (2**53, 2**53)])
def test_a_false_count_weighs_no_more_than_the_sites_records(
    task: collegium.Task, classified: int, correct: int
) -> None:
    honest = replace(StratumSums.zeros(3), pooled_records=100, classified_records=100, correct_records=40)
    hostile = replace(honest, classified_records=classified, correct_records=correct)
    assert compute_heldout_metric(task.spec, sum_votes([honest, honest, hostile])).value == 0.6


def test_one_of_three_voters_sets_neither_the_metric_nor_its_interval() -> None:
    low = VoterMetric(name="accuracy", source="heldout", value=0.6, low=0.5, high=0.7)
    high = low.model_copy(update={"value": 0.8, "low": 0.7, "high": 0.9})
    for lie in ({"value": 0.7, "low": -9, "high": 9}, {"value": 0.7, "name": "other"}, {"initial": low}):
        found = VoterMetric.from_reports([low.model_copy(update=lie), low, high])
        assert (found.name, found.initial) == ("accuracy", None)
        assert 0.5 <= found.low <= found.value <= found.high <= 0.9
