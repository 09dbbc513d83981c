"""Training code of others: the example with TRL, installed as a hospital installs it."""

import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import torch

from contracts.adapter.manifest import Manifest
from contracts.errors import InvalidAdapterError, ShapeMismatchError
from deploy.demo import random_llama
from tests.support.local_world import REPOSITORY
from tests.support.task_specs import changed, task_spec
from tier_local.errors import InvalidInputError, PolicyRefusalError
from tier_local.rules import Rule
from tier_local.training import trainers
from tier_local.training.adapters import create_initial_adapter
from tier_local.training.encoding import Encoder, load_tokenizer
from tier_local.training.language_model import load_model
from tier_local.training.learner import Learner
from tier_local.training.records import Message, Record
from tier_local.training.trainers import TrainingContext, redact_error, require_installed, run_trainer

EXAMPLE = REPOSITORY / "examples" / "trl-trainer"


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """The example's package, in a folder of its own on Python's path."""
    folder = tmp_path_factory.mktemp("site-packages")
    options = ["--quiet", "--no-deps", "--no-build-isolation", "--no-index", "--target", str(folder)]
    subprocess.run([sys.executable, "-m", "pip", "install", *options, str(EXAMPLE)], check=True)
    sys.path.insert(0, str(folder))
    yield
    sys.path.remove(str(folder))


@pytest.fixture
def context(tmp_path: Path) -> TrainingContext:
    """Twelve conversations and a tiny model."""
    folder = tmp_path / "model"
    random_llama.write(folder)
    adapter = {"method": "lora", "rank": 4, "alpha": 8}
    # As where somebody made the draft's batch smaller.
    batch = {"batch_size": 6, "micro_batch_size": 8}
    training = {"steps": 30, **batch, "learning_rate": 0.01, "seed": 1, "trainer": "trl"}
    data = {"kind": "chat", "template": "plain", "max_tokens": 100}
    spec = task_spec(adapter=adapter, training=training, data=data)
    parent = create_initial_adapter(spec.adapter, load_model(folder, "float32", torch.device("cpu")), seed=1)
    spec = changed(spec, manifest=Manifest.from_tensors(parent).model_dump(mode="json"))
    records = [
        Record((Message(role="user", content="ab"[n % 2]), Message(role="assistant", content="xy"[n % 2])), 0)
        for n in range(12)
    ]
    encoded = Encoder(load_tokenizer(folder), spec.data).encode(records)
    (tmp_path / "work").mkdir()
    return TrainingContext(
        spec=spec,
        model_folder=folder,
        parent=parent,
        examples=encoded.examples,
        records=encoded.records,
        seed="12345678",
        round_number=1,
        threads=1,
        folder=tmp_path / "work",
        progress=lambda *_: None,
    )


def test_trl_trains_the_adapter(installed: None, context: TrainingContext) -> None:
    steps: list[tuple[int, int]] = []
    trained = run_trainer("trl", replace(context, progress=lambda *step: steps.append(step)))
    assert steps == [(step, 30) for step in range(1, 31)]
    encoder = Encoder(load_tokenizer(context.model_folder), context.spec.data)
    learner = Learner(context.model_folder, context.spec, encoder, threads=1)
    found = learner.evaluate({"before": context.parent, "after": trained}, context.examples, lambda *_: None)
    assert found["after"].loss_nats(1) < found["before"].loss_nats(1) / 2


def test_a_refusal_between_two_steps_ends_trl(installed: None, context: TrainingContext) -> None:
    def stops(done: int, _total: int) -> None:
        if done == 2:
            raise PolicyRefusalError(Rule.KILL_SWITCH, "STOP is there")

    with pytest.raises(PolicyRefusalError):
        run_trainer("trl", replace(context, progress=stops))


def test_a_trainer_that_is_not_installed_is_said(installed: None) -> None:
    require_installed("builtin")
    with pytest.raises(
        InvalidInputError, match="the task's trainer nothing is not installed here; installed: trl"
    ):
        require_installed("nothing")


def test_only_the_tasks_adapter_is_taken(context: TrainingContext, monkeypatch: pytest.MonkeyPatch) -> None:
    entry = SimpleNamespace(load=lambda: SimpleNamespace(train=lambda _: {"a": np.zeros(3, np.float32)}))
    monkeypatch.setattr(trainers, "_entry_point", lambda _: entry)
    with pytest.raises(InvalidAdapterError):
        run_trainer("other", context)


@pytest.mark.parametrize("space", ["factors", "updates"])
def test_where_updates_are_folded_a_small_machine_may_train_a_lower_rank(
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


def test_an_errors_words_are_not_said() -> None:
    try:
        raise ValueError("Mrs Example, born 1950")
    except ValueError as error:
        said = str(redact_error("the trainer trl", error))
    assert said.startswith("the trainer trl failed: ValueError in test_learning_trainers.py line ")
    assert "Mrs" not in said
