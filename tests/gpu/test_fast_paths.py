"""A GPU's variable-length kernels, compiled blocks and shared private passes give the plain results."""

import pytest

from tests.support import simulated_cuda
from tests.support.chat_task import ChatTask, build_chat_task
from tests.support.model_families import (
    FAMILIES,
    assert_patients_are_independent,
    assert_plain_step_matches_stock,
    load_learner,
    make_examples,
    save_family,
)
from tier_local.learning.kinds.language import step_plan

GPU = "cuda:0"
CASES = [
    *((each, "bfloat16") for each in FAMILIES),
    ("llama", "float32"),
    ("mistral", "float32"),
    ("llama", "nf4"),
]


@pytest.fixture(scope="module")
def chat(tmp_path_factory: pytest.TempPathFactory) -> ChatTask:
    folder = tmp_path_factory.mktemp("chat")
    return save_family(build_chat_task(folder), "llama", folder / "family")


@pytest.mark.parametrize(("family", "precision"), [*CASES, ("llama", "float16")])
def test_a_step_and_a_vote_equal_transformers_own(
    chat: ChatTask, family: str, precision: str, tmp_path
) -> None:
    assert_plain_step_matches_stock(save_family(chat, family, tmp_path), GPU, precision)


@pytest.mark.parametrize(("family", "precision"), CASES)
def test_a_patients_gradient_depends_on_no_other(
    chat: ChatTask, family: str, precision: str, tmp_path
) -> None:
    assert_patients_are_independent(save_family(chat, family, tmp_path), GPU, precision, checkpoints=True)


@pytest.mark.real_gpu
@pytest.mark.parametrize(
    ("family", "checkpoints"), [("llama", True), ("qwen3", False), ("gemma3_text", False)]
)
@pytest.mark.parametrize("check", [assert_plain_step_matches_stock, assert_patients_are_independent])
def test_compiled_blocks_give_the_same(
    chat: ChatTask, family: str, checkpoints: bool, check, tmp_path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(step_plan, "MIN_COMPILED_OPERATIONS", 0)
    step = check(
        save_family(chat, family, tmp_path), GPU, "bfloat16", checkpoints=checkpoints
    ).describe_step()
    assert "compiled" in step
    assert "not used" not in step


@pytest.mark.simulated_gpu
@pytest.mark.parametrize("is_private", [False, True])
def test_the_host_waits_at_most_twice_in_a_step(chat: ChatTask, is_private: bool) -> None:
    learner = load_learner(chat, GPU, "bfloat16", is_private=is_private, micro_batch_tokens=512)
    adapter, examples = learner.model.adapter.extract(), make_examples([150, 7, 33, 90] * 8)
    patients, waits = [[index] for index in range(32)], {}

    def count(done: int, _total: int) -> None:
        if done not in waits:
            waits[done] = simulated_cuda.take_counts().syncs.total()

    learner.train(adapter, examples, "seed", 1, count, patients=patients)
    assert waits[2] == 1
    simulated_cuda.take_counts()
    if is_private:
        learner.sum_clipped_gradients(adapter, examples, patients, lambda *_: None)
    else:
        learner.compute_gradient(adapter, examples, range(32), lambda *_: None)
    assert simulated_cuda.take_counts().syncs.total() == 2
