"""The demo's learning curve."""

from pathlib import Path

import pytest
from matplotlib.image import imread

from deploy.demo import report
from deploy.demo.learning_curve import plot_learning_curve
from deploy.demo.report import Metric


@pytest.mark.parametrize("metric", ["accuracy", "loss_nats"])
def test_the_curve_is_drawn_with_missing_intervals_and_with_baselines(tmp_path: Path, metric: Metric) -> None:
    results = report.TestSetReport(
        metric=metric,
        base=0.25,
        rounds=(1.0,),
        intervals={"base": (0.1, 0.4), "2": (None, None)},
        test_records=40,
    )
    plot_learning_curve(results, tmp_path / "plain.png")
    plot_learning_curve(results.model_copy(update={"baselines": {"east": 0.5}}), tmp_path / "baselines.png")
    plain, with_baselines = imread(tmp_path / "plain.png"), imread(tmp_path / "baselines.png")
    assert plain.shape[:2] == (620, 1000)
    assert (plain != with_baselines).any()
