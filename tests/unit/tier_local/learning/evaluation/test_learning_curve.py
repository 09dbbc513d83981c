"""The plot of each round's model."""

from pathlib import Path

import pytest
from matplotlib.image import imread

from contracts.digests import ZERO_DIGEST
from tier_local.learning.evaluation.results import BASE, Evaluation, MetricResult


def make_evaluation(model: str, loss_nats: float, accuracy: float | None) -> Evaluation:
    metrics = {
        name: MetricResult(value=value, low=value - 0.1, high=value + 0.1, records=40, difference=None)
        for name, value in {"accuracy": accuracy, "loss_nats": loss_nats}.items()
        if value is not None
    }
    return Evaluation(
        task_digest=ZERO_DIGEST,
        records=40,
        patients=None,
        too_long=0,
        labels=(),
        majority_baseline=None,
        reference=model,
        models={model: metrics},
        strata={},
        samples=(),
    )


@pytest.mark.parametrize("accuracy", [0.25, None])
def test_the_curve_is_drawn_with_missing_intervals_and_with_baselines(
    tmp_path: Path, accuracy: float | None
) -> None:
    results = make_evaluation(BASE, 0.25, accuracy)
    without_interval = MetricResult(value=1.0, low=None, high=None, records=40, difference=None)
    results.models["round 2"] = dict.fromkeys(results.metrics, without_interval)
    results.plot_rounds(tmp_path / "plain.png")
    results.models.update(make_evaluation("east alone", 0.5, 0.5).models)
    results.plot_rounds(tmp_path / "baselines.png")
    plain, with_baselines = imread(tmp_path / "plain.png"), imread(tmp_path / "baselines.png")
    assert (plain != with_baselines).any()
