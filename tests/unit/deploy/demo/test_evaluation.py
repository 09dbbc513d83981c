"""The demo records each round's test results at the hub."""

from concurrent.futures import CancelledError
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from deploy.demo.evaluation import BackgroundEvaluator
from tests.unit.deploy.demo.test_report import make_evaluation
from tier_local.learning.evaluation.results import BASE, StratumCount


@pytest.fixture
def evaluator_class(monkeypatch: pytest.MonkeyPatch) -> Mock:
    evaluation = make_evaluation(BASE, 2.5, 0.25)
    evaluation.models.update(make_evaluation("round 2", 1.5, 0.75).models)
    for model, correct in ((BASE, 10), ("round 2", 30)):
        evaluation.strata[model] = (StratumCount(name="a", records=40, correct=correct),)
    mock = Mock(return_value=Mock(evaluate=Mock(return_value=evaluation)))
    monkeypatch.setattr("deploy.demo.evaluation.Evaluator", mock)
    monkeypatch.setattr("deploy.demo.evaluation.read_records", Mock())
    return mock


def test_closing_stops_a_running_evaluation(tmp_path: Path, evaluator_class: Mock) -> None:
    with closing(BackgroundEvaluator(Mock(), Mock(), tmp_path)) as evaluator:
        evaluator.wait()
        on_progress = evaluator_class.call_args.kwargs["on_progress"]
        on_progress("evaluating", 1, 3)
    with pytest.raises(CancelledError):
        on_progress("evaluating", 2, 3)


@pytest.mark.usefixtures("evaluator_class")
def test_the_first_round_also_records_the_base_model_as_round_zero(tmp_path: Path) -> None:
    (test_set := tmp_path / "test.jsonl").touch()
    with closing(BackgroundEvaluator(Mock(initial_adapter_digest="parent"), Mock(), test_set)) as evaluator:
        evaluator.add_round(hub := Mock(), 1, Mock(number=2, model=Mock(digest="aggregate")))
        evaluator.wait()

    posted = dict(call.args for call in hub.post.call_args_list)
    before, after = (posted[f"/v1/tasks/1/rounds/{number}/evaluations"] for number in (0, 2))
    assert (before["digest"], before["correct"], before["loss_nats"]) == ("parent", 10, 2.5)
    assert (after["digest"], after["correct"], after["loss_nats"]) == ("aggregate", 30, 1.5)
    assert after["strata"] == [{"name": "a", "records": 40, "correct": 30}]
