"""The demo records each round's test results at the hub."""

from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

from deploy.consortium.layout import RunLayout
from deploy.demo.evaluation import TRAINED, BackgroundEvaluator
from tests.unit.deploy.demo.test_report import make_evaluation
from tier_local.evaluation.results import BASE, StratumCount


def test_the_first_round_also_records_the_base_model_as_round_zero(tmp_path: Path) -> None:
    layout, hub = RunLayout(tmp_path), Mock()
    layout.data.mkdir()
    layout.test_records.touch()
    evaluation = make_evaluation(BASE, 2.5, 0.25)
    evaluation.models.update(make_evaluation(TRAINED, 1.5, 0.75).models)
    evaluation.strata[TRAINED] = (StratumCount(name="a", records=40, correct=30),)
    commands = Mock(run=Mock(return_value=evaluation.model_dump_json()))
    closed = Mock(task=1, round=2, parent_digest="parent", aggregate_digest="aggregate")

    with closing(BackgroundEvaluator(commands, layout, tmp_path)) as evaluator:
        assert evaluator.evaluate_round(hub, closed, is_first=True).result() == evaluation

    posted = dict(call.args for call in hub.post.call_args_list)
    before, after = (posted[f"/v1/tasks/1/rounds/{number}/evaluations"] for number in (0, 2))
    assert (before["digest"], before["correct"], before["loss_nats"]) == ("parent", 10, 2.5)
    assert (after["digest"], after["correct"], after["loss_nats"]) == ("aggregate", 30, 1.5)
    assert after["strata"] == [{"name": "a", "records": 40, "correct": 30}]
