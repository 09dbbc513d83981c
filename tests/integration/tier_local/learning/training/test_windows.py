"""Records that are longer than `max_tokens` are learnt whole, in windows, and stay one unit."""

from pathlib import Path
from unittest.mock import patch

import numpy as np
import pytest
import torch

import collegium
from contracts.task.data import ChatData
from deploy.demo import random_llama
from tests.support.chat_task import ChatTask, build_chat_task
from tests.support.chat_tokenizer import make_tokenizer
from tests.support.local_policies import make_private
from tests.support.task_specs import changed
from tests.support.workers import ignore
from tier_local.common.compute import ComputeOptions
from tier_local.learning.data.records import Message, Record
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.language.encoding import Encoder
from tier_local.learning.kinds.language.windows import plan_windows
from tier_local.learning.training import dp_sgd
from tier_local.learning.training.learner import Learner

NOTES = {"kind": "text", "max_tokens": 16, "too_long": "split"}


@pytest.fixture(scope="module")
def chat(tmp_path_factory: pytest.TempPathFactory) -> ChatTask:
    return build_chat_task(tmp_path_factory.mktemp("chat"))


def make_note(length: int) -> str:
    return "".join(np.random.RandomState(length).choice(list("abcdefgh"), length))


def make_records(*lengths: int) -> list[Record]:
    return [Record((Message(role="user", content=make_note(each)),), 0) for each in lengths]


def test_every_target_is_in_one_window_with_its_prompts() -> None:
    random = np.random.RandomState(1)
    for _ in range(300):
        runs = random.randint(1, [8, 90] * random.randint(1, 5))
        parts_T = np.repeat(range(len(runs)), runs)
        mask_T, limit = parts_T % 2 == 1, random.randint(20, 60)
        targets = []
        for window in plan_windows(mask_T, limit):
            positions = window.positions.tolist()
            assert len(set(positions)) == len(positions) <= limit
            for target in (each for each in positions if each >= window.start and mask_T[each]):
                prompts = np.flatnonzero(np.isin(parts_T, [0, parts_T[target] - 1]))
                assert {*prompts, target - 1} <= set(positions)
                targets.append(target)
        assert targets == np.flatnonzero(mask_T).tolist()


def test_a_completion_is_not_learnt_without_its_prompt() -> None:
    encoder = Encoder(make_tokenizer(), ChatData(kind="chat", max_tokens=64, too_long="split"))
    records = [
        Record((Message(role="user", content=prompt), Message(role="assistant", content="b" * 200)), 0)
        for prompt in ("a", "a" * 64)
    ]
    encoded = encoder.encode(records)
    assert (encoded.records, encoded.too_long, encoded.completion_lengths) == (records[:1], 1, [201])


@pytest.mark.parametrize("layers", ["all", [2, 3]], ids=["uncached", "cached"])
def test_loss_and_gradient_are_those_of_all_tokens(chat: ChatTask, layers: object) -> None:
    adapter = chat.spec.adapter.model_dump() | {"layers_to_transform": layers}
    spec = changed(chat.spec, data=NOTES, adapter=adapter)
    kind = load_kind(spec.data, chat.model_folder)
    examples, learner = (
        kind.encode(make_records(70, 5, 30)).examples,
        Learner(kind, spec, ComputeOptions(threads=1)),
    )
    tensors = {name: each + np.float32(0.01) for name, each in learner.model.adapter.extract().items()}
    module, nats = learner.with_adapter(tensors), []
    for example in examples:
        total = torch.zeros(())
        for window in kind.split_example(example):
            assert window.length <= spec.data.max_tokens
            labelled = {name: torch.tensor([each]) for name, each in window.to_json().items()}
            total = total + module(**labelled).loss * window.loss_mask.sum()
        nats.append(total)
    targets = np.array([each.length - 1 for each in examples])
    parameters = learner.model.adapter.parameters
    expected = torch.autograd.grad(sum(nats) / targets.sum(), list(parameters.values()))

    losses = learner.evaluate_per_example({"": tensors}, examples, ignore)[""]
    np.testing.assert_allclose(losses, [each.item() for each in nats] / targets, rtol=1e-5)
    found = learner.compute_gradient(tensors, examples, range(3), ignore)
    assert (found.trained_tokens, found.first_loss_nats) == (targets.sum(), pytest.approx(losses.mean()))
    for name, gradient in zip(parameters, expected, strict=True):
        np.testing.assert_allclose(found.tensors[name], gradient, atol=1e-5)


def test_all_windows_of_a_patient_are_clipped_together(chat: ChatTask) -> None:
    spec = make_private(changed(chat.spec, data=NOTES), sample_rate=1.0)
    spec = changed(spec, training=spec.training.model_dump() | {"steps": 1, "max_grad_norm": 1e-3})
    kind, norms = load_kind(spec.data, chat.model_folder), []
    learner, examples = (
        Learner(kind, spec, ComputeOptions(threads=1)),
        kind.encode(make_records(70, 70)).examples,
    )

    def record_norm(parameters: list[torch.Tensor], _std: float) -> None:
        norms.append(float(torch.cat([each.grad.flatten() for each in parameters]).norm()))

    with patch.object(dp_sgd, "add_noise", record_norm):
        learner.train(learner.model.adapter.extract(), examples, "", 1, ignore, patients=[[0], [1]])
    assert norms == [pytest.approx(2e-3, rel=1e-4)]


@pytest.mark.parametrize("is_private", [False, True])
def test_a_record_that_cannot_be_split_is_dropped(chat: ChatTask, is_private: bool) -> None:
    spec = changed(chat.spec, data=NOTES)
    spec = make_private(spec, sample_rate=1.0) if is_private else spec
    spec = changed(spec, training=spec.training.model_dump() | {"steps": 1, "batch_size": 3})
    kind = load_kind(spec.data, chat.model_folder)
    learner, examples = (
        Learner(kind, spec, ComputeOptions(threads=1), catches_errors=True),
        kind.encode(make_records(5, 6, 70)).examples,
    )
    parent = learner.model.adapter.extract()
    with patch("tier_local.learning.kinds.language.encoding.plan_windows", side_effect=MemoryError):
        trained = learner.train(parent, examples, "", 1, ignore, patients=[[0], [1], [2]])
    assert trained.dropped_examples == 1


def test_a_draft_truncates_no_note(tmp_path: Path) -> None:
    random_llama.write(tmp_path / "model")
    rows = [{"text": make_note(3000 + number)} for number in range(12)]
    task = collegium.draft(
        rows, tmp_path / "model", private=False, one_row_per_person=True, model_cache=tmp_path / "cache"
    )
    checked = task.check(rows)
    assert (len(checked.lines), checked.windowed, checked.truncated) == (12, 12, 0)
