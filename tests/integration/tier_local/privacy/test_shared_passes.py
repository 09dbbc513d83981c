"""Patients of any length share a private pass, and none changes a bit of another's gradient."""

import numpy as np
import pytest
import torch

from tests.support.chat_task import ChatTask, build_chat_task
from tests.support.model_families import (
    FAMILIES,
    assert_patients_are_independent,
    flatten,
    load_learner,
    make_examples,
    measure_error,
    save_family,
)
from tests.support.workers import ignore
from tier_local.learning.kinds.language import sizing
from tier_local.learning.kinds.language.fixed_passes import FixedPasses, PassShape, plan_passes
from tier_local.learning.training import patient_gradients
from tier_local.learning.training.label_offsets import with_offsets

LENGTHS = [150, 7, 33, 90, 2, 64, 65, 160] * 3
PATIENTS = [[0, 1, 2], *([index] for index in range(3, len(LENGTHS)))]


@pytest.fixture(scope="module")
def chat(tmp_path_factory: pytest.TempPathFactory) -> ChatTask:
    folder = tmp_path_factory.mktemp("chat")
    return save_family(build_chat_task(folder), "llama", folder / "family")


def sum_gradients(learner, examples, patients=PATIENTS) -> tuple[np.ndarray, int]:
    """Return a step's clipped sum, and its number of passes."""
    passes = []
    adapter = learner.model.adapter.extract()
    result = learner.sum_clipped_gradients(adapter, examples, patients, lambda *_: passes.append(1))
    assert not result.dropped_examples
    return flatten(result.tensors), len(passes)


@pytest.mark.parametrize("family", FAMILIES)
def test_a_patients_gradient_depends_on_no_other(chat: ChatTask, family: str, tmp_path) -> None:
    assert_patients_are_independent(save_family(chat, family, tmp_path), "cpu", "bfloat16", checkpoints=True)


@pytest.mark.parametrize("precision", ["bfloat16", "nf4"])
def test_that_holds_without_checkpointing(chat: ChatTask, precision: str) -> None:
    assert_patients_are_independent(chat, "cpu", precision)


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"adapter": {"freeze_a": True, "layers_to_transform": [1], "target_modules": ["down_proj"]}},
        {"data": {"kind": "choices", "labels": ["a", "b"]}},
        {"data": {"kind": "choices", "labels": ["yes", "no"]}},
    ],
)
def test_a_step_equals_one_with_a_pass_for_each_patient(chat: ChatTask, options: dict) -> None:
    examples = make_examples([min(each, 150) for each in LENGTHS])
    if "data" in options:
        examples = with_offsets(examples, np.array([0.5, -2.0]))
    shared, alone = (
        load_learner(chat, "cpu", "bfloat16", is_private=True, attn_implementation=each, **options)
        for each in (None, "eager")
    )
    (found, few), (expected, many) = (sum_gradients(each, examples) for each in (shared, alone))
    assert measure_error(found, expected) < 0.08
    assert few <= 2 < len(PATIENTS) <= many


def test_a_patient_who_exceeds_a_pass_gets_passes_of_their_own(chat: ChatTask) -> None:
    learner = load_learner(chat, "cpu", "bfloat16", is_private=True, micro_batch_tokens=256)
    large, small = make_examples([160, 160]), make_examples([9])
    assert [learner.model.shared_passes.accepts(each) for each in (large, small)] == [False, True]


def test_the_log_says_when_too_few_patients_fit(chat: ChatTask, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sizing, "_CPU_PATIENT_GRADIENT_BYTES", 1 << 10)
    learner = load_learner(chat, "cpu", "bfloat16", is_private=True)
    assert sum_gradients(learner, make_examples(LENGTHS))[1] == len(PATIENTS)
    assert "not used: shared passes" in learner.describe_step()


def test_100_patients_of_260_tokens_take_few_passes_on_a_cpu(chat: ChatTask) -> None:
    passes = load_learner(
        chat, "cpu", "bfloat16", is_private=True, data={"max_tokens": 1024}
    ).model.shared_passes
    lengths = np.random.default_rng(1).lognormal(5.4, 0.55, 100).clip(8, 1024).astype(int)
    assert len(passes.plan([[each] for each in make_examples(lengths)])) <= 15


def test_kernels_that_round_by_place_are_not_used(chat: ChatTask, monkeypatch: pytest.MonkeyPatch) -> None:
    def round_by_place(inputs: torch.Tensor, weight: torch.Tensor) -> torch.Tensor:
        late = torch.arange(inputs.shape[-2])[:, None] > 700
        return torch.nn.functional.linear(inputs, weight) * (1 + 1e-6 * late)

    monkeypatch.setattr(patient_gradients, "linear", round_by_place)
    learner = load_learner(chat, "cpu", "bfloat16", is_private=True)
    _, passes = sum_gradients(learner, make_examples(LENGTHS))
    assert passes == len(PATIENTS)
    assert "not used: shared passes" in learner.describe_step()


def test_a_shared_pass_that_fails_loses_no_patient(chat: ChatTask, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise torch.OutOfMemoryError

    learner, examples = load_learner(chat, "cpu", "bfloat16", is_private=True), make_examples(LENGTHS)
    expected, _ = sum_gradients(learner, examples)
    monkeypatch.setattr(FixedPasses, "compute", fail)
    learner._boundary.is_strict = False
    assert measure_error(sum_gradients(learner, examples)[0], expected) < 0.08


def test_the_trial_leaves_the_adapter_as_it_was(chat: ChatTask) -> None:
    learner = load_learner(chat, "cpu", "bfloat16", is_private=True)
    before = learner.model.adapter.extract()
    learner.sum_clipped_gradients(before, [], [], ignore)
    assert "shared passes" in learner.describe_step()
    np.testing.assert_equal(learner.model.adapter.extract(), before)


@pytest.mark.parametrize("seed", range(20))
def test_a_plan_has_every_patient_once_and_fills_its_passes(seed: int) -> None:
    random, shape = np.random.default_rng(seed), PassShape(tokens=4096, max_rows=32, max_length=1024)
    tokens = 32 * np.clip(random.lognormal(1 + seed / 15, 0.6, 15 * seed).astype(int), 1, 32)
    sizes = [(each, int(random.integers(1, 3))) for each in tokens.tolist()]
    plan = plan_passes(sizes, shape)
    assert sorted(index for each in plan for index in each) == list(range(len(sizes)))
    totals = np.array([np.sum([sizes[index] for index in each], axis=0) for each in plan]).reshape(-1, 2)
    assert (totals <= shape[:2]).all()
    assert len(plan) <= 1 + 1.1 * np.ceil(totals.sum(axis=0) / shape[:2]).max()
