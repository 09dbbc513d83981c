"""A vote counts the aggregate's correct labels. That changes no loss, and no party can stretch the count."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import collegium
from contracts.api.rounds import VoterMetric
from contracts.task import TaskSpec
from tests.support.local_policies import make_private
from tier_local.aggregation.votes import compute_accuracy, sum_votes
from tier_local.learning.run import Run
from tier_local.learning.training.scoring import StratumSums

pytestmark = pytest.mark.usefixtures("no_memory_limit")
NOISE = np.random.default_rng(0).normal(0, 0.4, 900)
ROWS = [
    {"patient_id": at, "score": round(at % 3 + noise, 3), "label": "abc"[at % 3]}
    for at, noise in enumerate(NOISE)
]


@pytest.fixture(scope="module")
def task() -> collegium.Task:
    return collegium.draft(ROWS, kind="tabular-classification", rounds=1, private=False)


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

    monkeypatch.setattr(TaskSpec, "reports_accuracy", False)
    assert simulate(task, tmp_path / "without").rounds[0] == plain.model_copy(update={"voter_metric": None})


def test_a_private_task_reports_no_accuracy(task: collegium.Task) -> None:
    private = make_private(task.spec, max_steps=task.spec.training.steps)
    assert (task.spec.reports_accuracy, private.reports_accuracy) == (True, False)


@pytest.mark.parametrize(("classified", "correct"), [(100, 2**53), (2**53, 2**53)])
def test_a_false_count_weighs_no_more_than_the_sites_records(classified: int, correct: int) -> None:
    honest = replace(StratumSums.zeros(3), pooled_records=100, classified_records=100, correct_records=40)
    hostile = replace(honest, classified_records=classified, correct_records=correct)
    assert compute_accuracy(sum_votes([honest, honest, hostile])).value == 0.6


def test_one_of_three_voters_sets_neither_the_metric_nor_its_interval() -> None:
    low = VoterMetric(name="accuracy", source="heldout", value=0.6, low=0.5, high=0.7)
    high = low.model_copy(update={"value": 0.8, "low": 0.7, "high": 0.9})
    for lie in ({"value": 0.7, "low": -9, "high": 9}, {"value": 0.7, "name": "other"}, {"initial": low}):
        found = VoterMetric.from_reports([low.model_copy(update=lie), low, high])
        assert (found.name, found.initial) == ("accuracy", None)
        assert 0.5 <= found.low <= found.value <= found.high <= 0.9
