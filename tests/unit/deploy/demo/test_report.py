"""What a local run says of its test file: accuracy where answers are chosen, else the loss."""

from io import StringIO

import pytest
from rich.console import Console

from deploy.demo.evaluation import Measured
from deploy.demo.profile import Inner
from deploy.demo.report import RunReport, report_of_test_set, show
from tier_local.evaluation.intervals import Interval


def measured(loss_nats: float, accuracy: float | None) -> Measured:
    return Measured(
        records=40,
        loss_nats=Interval(value=loss_nats, low=loss_nats - 0.1, high=loss_nats + 0.1),
        accuracy=None
        if accuracy is None
        else Interval(value=accuracy, low=accuracy - 0.1, high=accuracy + 0.1),
        answers=(),
    )


@pytest.mark.parametrize(
    ("accuracies", "title", "figures"),
    [
        ((0.25, 0.75), "Accuracy on 40", ("0.250", "0.750", "0.650 to 0.850")),
        (
            (None, None),
            "Loss on 40",
            ("2.500", "1.500", "1.400 to 1.600"),
        ),
    ],
)
def test_the_figures_of_the_test_file_are_shown(
    accuracies: tuple[float | None, float | None], title: str, figures: tuple[str, ...]
) -> None:
    """Round 1 was aborted."""
    base, after = measured(2.5, accuracies[0]), measured(1.5, accuracies[1])
    report = RunReport(
        profile="tiny",
        seed=1,
        inner=Inner.SIMULATOR,
        poisoned_network=None,
        test_set=report_of_test_set(base, {2: after}, None),
        rounds=(),
        points={},
        money=None,
        networks={},
        verified=True,
        fault=None,
        audit=None,
        adapter_folder="adapter",
        seconds={},
        seconds_total=1,
    )
    said = StringIO()
    show(report, Console(file=said, width=200))
    assert title in said.getvalue()
    assert all(figure in said.getvalue() for figure in figures)
    assert "alone" not in report.to_json()["test_set"]  # type: ignore[operator]
