"""The demo's report shows test accuracy for classification tasks, and otherwise the loss."""

from io import StringIO
from pathlib import Path

import pytest
from rich.console import Console

from contracts.digests import ZERO_DIGEST
from deploy.demo.report import DemoReport
from tier_local.learning.evaluation.results import BASE, CompletionSample, Evaluation, MetricResult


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


@pytest.mark.parametrize(
    ("accuracies", "title", "metrics"),
    [
        ((0.25, 0.75), "accuracy", ("0.250", "0.750", "0.650, 0.850")),
        (
            (None, None),
            "loss_nats",
            ("2.500", "1.500", "1.400, 1.600"),
        ),
    ],
)
def test_test_set_metrics_are_shown_and_samples_are_not_saved(
    tmp_path: Path, accuracies: tuple[float | None, float | None], title: str, metrics: tuple[str, ...]
) -> None:
    """Round 1 was aborted."""
    test_set = make_evaluation(BASE, 2.5, accuracies[0])
    test_set.models.update(make_evaluation("round 2", 1.5, accuracies[1]).models)
    relaxed = ("terms.voters = 3 (default: 4)",)
    sample = CompletionSample(prompt="[/a patient]", reference="a", completions={BASE: "b"})
    report = DemoReport(
        profile="tiny",
        seed=1,
        test_set=test_set.model_copy(update={"relaxed_rules": relaxed, "samples": (sample,)}),
        validation=None,
        rounds=(),
        networks={},
        money=None,
        audit={"rows": 1, "anchored_rows": 1},
        seconds_total=1,
    )
    report.print(Console(file=(output := StringIO()), width=200))
    assert relaxed[0] in output.getvalue()
    assert title in output.getvalue()
    assert all(metric in output.getvalue() for metric in metrics)
    assert "round 2" in output.getvalue()
    assert sample.prompt in output.getvalue()
    report.save(file := tmp_path / "report.json")
    assert DemoReport.model_validate_json(file.read_bytes()).test_set.samples == ()
