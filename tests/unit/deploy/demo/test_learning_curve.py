"""The demo's learning curve."""

from pathlib import Path

import pytest
from matplotlib.image import imread

from deploy.demo.report import plot_learning_curve
from tests.unit.deploy.demo.test_report import make_evaluation
from tier_local.learning.evaluation.results import BASE, MetricResult


@pytest.mark.parametrize("accuracy", [0.25, None])
def test_the_curve_is_drawn_with_missing_intervals_and_with_baselines(
    tmp_path: Path, accuracy: float | None
) -> None:
    results = make_evaluation(BASE, 0.25, accuracy)
    without_interval = MetricResult(value=1.0, low=None, high=None, records=40, difference=None)
    results.models["round 2"] = dict.fromkeys(results.metrics, without_interval)
    plot_learning_curve(results, tmp_path / "plain.png")
    results.models.update(make_evaluation("east alone", 0.5, 0.5).models)
    plot_learning_curve(results, tmp_path / "baselines.png")
    plain, with_baselines = imread(tmp_path / "plain.png"), imread(tmp_path / "baselines.png")
    assert (plain != with_baselines).any()
