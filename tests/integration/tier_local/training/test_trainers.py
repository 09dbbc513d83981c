"""Validation of a trainer plugin's result, and redaction of its errors."""

import re
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from contracts.errors import InvalidAdapterError, ShapeMismatchError
from tests.support.task_specs import changed
from tests.support.trainer_plugins import build_training_context
from tier_local.training import trainers
from tier_local.training.trainers import TrainingContext, redact_error, run_trainer


@pytest.fixture
def context(tmp_path: Path) -> TrainingContext:
    return build_training_context(tmp_path)


def test_only_an_adapter_matching_the_task_is_accepted(
    context: TrainingContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    entry = SimpleNamespace(load=lambda: SimpleNamespace(train=lambda _: {"a": np.zeros(3, np.float32)}))
    monkeypatch.setattr(trainers, "_entry_point", lambda _: entry)
    with pytest.raises(InvalidAdapterError):
        run_trainer("other", context)


@pytest.mark.parametrize("space", ["factors", "updates"])
def test_small_site_may_train_a_lower_rank_when_updates_are_aggregated(
    space: str, context: TrainingContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    of_one = {
        name: tensor[:1] if ".lora_A." in name else tensor[:, :1] + np.float32(1)
        for name, tensor in context.parent.items()
    }
    entry = SimpleNamespace(load=lambda: SimpleNamespace(train=lambda _: of_one))
    monkeypatch.setattr(trainers, "_entry_point", lambda _: entry)
    context = replace(context, spec=changed(context.spec, aggregation={"rule": "mean", "space": space}))
    if space == "factors":
        with pytest.raises(ShapeMismatchError):
            run_trainer("other", context)
        return
    trained = run_trainer("other", context)
    for name in (name for name in of_one if ".lora_A." in name):
        other = name.replace(".lora_A.", ".lora_B.")
        np.testing.assert_array_equal(trained[other] @ trained[name], of_one[other] @ of_one[name])


def test_error_message_is_redacted() -> None:
    try:
        raise ValueError("Mrs Example, born 1950")
    except ValueError as error:
        message = str(redact_error("the trainer trl", error))
    assert re.match(r"the trainer trl.*ValueError.*test_trainers\.py\D+\d", message)
    assert "Mrs" not in message
