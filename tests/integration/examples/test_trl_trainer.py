"""Installs `examples/trl-trainer` with pip, as a hospital would, and trains with it."""

import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.task_specs import changed
from tests.support.trainer_plugins import build_training_context, install_trl_example
from tier_local.errors import InvalidInputError, PolicyRefusalError
from tier_local.kinds import load_kind
from tier_local.rules import Rule
from tier_local.training.learner import Learner
from tier_local.training.trainers import TrainingContext, require_installed, run_trainer


@pytest.fixture(scope="module", autouse=True)
def installed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    folder = tmp_path_factory.mktemp("site-packages")
    install_trl_example(folder)
    sys.path.insert(0, str(folder))
    yield
    sys.path.remove(str(folder))


@pytest.fixture
def context(tmp_path: Path) -> TrainingContext:
    return build_training_context(tmp_path)


def test_training_halves_the_loss_and_reports_every_step(context: TrainingContext) -> None:
    steps: list[tuple[int, int]] = []

    trained = run_trainer("trl", replace(context, progress=lambda *step: steps.append(step)))

    assert steps == [(step, 30) for step in range(1, 31)]
    learner = Learner(load_kind(context.spec.data, context.model_folder), context.spec, threads=1)
    sums = learner.evaluate({"before": context.parent, "after": trained}, context.examples, lambda *_: None)
    assert sums["after"].loss_nats(1) < sums["before"].loss_nats(1) / 2


def test_policy_refusal_stops_training(context: TrainingContext) -> None:
    def refuse_at_second_step(done: int, _total: int) -> None:
        if done == 2:
            raise PolicyRefusalError(Rule.KILL_SWITCH, "the kill switch exists")

    with pytest.raises(PolicyRefusalError):
        run_trainer("trl", replace(context, progress=refuse_at_second_step))


def test_classification_task_is_rejected(context: TrainingContext) -> None:
    spec = changed(context.spec, data={"kind": "choices", "labels": ["x", "y"], "max_tokens": 100})

    with pytest.raises(ValueError, match="choices"):
        run_trainer("trl", replace(context, spec=spec))


def test_error_for_unknown_trainer_lists_the_installed_ones() -> None:
    require_installed("builtin")
    require_installed("trl")

    with pytest.raises(InvalidInputError, match=r"nothing.*trl"):
        require_installed("nothing")
