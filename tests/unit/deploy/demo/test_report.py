"""The demo's report shows test accuracy for classification tasks, and otherwise the loss."""

from io import StringIO

import pytest
from rich.console import Console

from deploy.demo.evaluation import Evaluation
from deploy.demo.report import RunReport, build_test_set_report, print_report
from tier_local.evaluation.results import Interval


def make_evaluation(loss_nats: float, accuracy: float | None) -> Evaluation:
    return Evaluation(
        records=40,
        loss_nats=Interval(value=loss_nats, low=loss_nats - 0.1, high=loss_nats + 0.1),
        accuracy=None
        if accuracy is None
        else Interval(value=accuracy, low=accuracy - 0.1, high=accuracy + 0.1),
        samples=(),
    )


@pytest.mark.parametrize(
    ("accuracies", "title", "metrics"),
    [
        ((0.25, 0.75), "Accuracy on 40", ("0.250", "0.750", "0.650 to 0.850")),
        (
            (None, None),
            "Loss on 40",
            ("2.500", "1.500", "1.400 to 1.600"),
        ),
    ],
)
def test_test_set_metrics_are_shown(
    accuracies: tuple[float | None, float | None], title: str, metrics: tuple[str, ...]
) -> None:
    """Round 1 was aborted."""
    base, after = make_evaluation(2.5, accuracies[0]), make_evaluation(1.5, accuracies[1])
    report = RunReport(
        profile="tiny",
        seed=1,
        relaxed_rules=("terms.voters = 3 (default: 4)",),
        poisoned_network=None,
        test_set=build_test_set_report(base, {2: after}, None),
        rounds=(),
        points={},
        money=None,
        networks={},
        verified=True,
        verification_error=None,
        audit=None,
        adapter_folder="adapter",
        seconds={},
        seconds_total=1,
    )
    output = StringIO()
    print_report(report, Console(file=output, width=200))
    assert report.relaxed_rules[0] in output.getvalue()
    assert title in output.getvalue()
    assert all(metric in output.getvalue() for metric in metrics)
    assert "baselines" not in report.to_json()["test_set"]  # type: ignore[operator]
