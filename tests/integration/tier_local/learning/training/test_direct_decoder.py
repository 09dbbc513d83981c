"""The forward pass without padding gives Transformers' results, or is not used."""

import pytest
import torch

from tests.support.chat_task import ChatTask, build_chat_task
from tests.support.model_families import (
    FAMILIES,
    assert_plain_step_matches_stock,
    flatten,
    load_learner,
    make_examples,
    measure_error,
    save_family,
)
from tests.support.workers import ignore
from tier_local.learning.models import attention, decoder
from tier_local.learning.models.compilation import CompiledFunction


@pytest.fixture(scope="module")
def chat(tmp_path_factory: pytest.TempPathFactory) -> ChatTask:
    folder = tmp_path_factory.mktemp("chat")
    return save_family(build_chat_task(folder), "llama", folder / "family")


@pytest.mark.parametrize("family", FAMILIES)
def test_a_step_and_a_vote_equal_transformers_own(chat: ChatTask, family: str, tmp_path) -> None:
    assert_plain_step_matches_stock(save_family(chat, family, tmp_path), "cpu", "float32", checkpoints=True)


def test_it_computes_no_padding_and_patches_nothing(chat: ChatTask, monkeypatch: pytest.MonkeyPatch) -> None:
    learner, tokens = load_learner(chat, "cpu", "float32"), []
    for name in ("patch_forward", "run_until"):
        monkeypatch.delattr(decoder, name)
    embeddings = learner.model.adapter.module.get_input_embeddings()
    embeddings.register_forward_hook(lambda _, inputs, __: tokens.append(inputs[0].numel()))
    learner.compute_gradient(learner.model.adapter.extract(), make_examples([150, 7, 33]), range(3), ignore)
    assert tokens == [190]


def mix_sequences(module, query, key, value, mask, scaling, window, softcap):
    return value.mean(dim=2, keepdim=True).expand_as(value).repeat(1, 2, 1, 1).transpose(1, 2)


def crash(*_: object) -> None:
    raise RuntimeError("no kernel image is available")


@pytest.mark.parametrize("fault", [mix_sequences, crash])
def test_a_faulty_kernel_costs_only_speed(chat: ChatTask, fault, monkeypatch: pytest.MonkeyPatch) -> None:
    sound = load_learner(chat, "cpu", "float32")
    adapter, examples = sound.model.adapter.extract(), make_examples([50, 7, 33])
    expected = sound.compute_gradient(adapter, examples, range(3), ignore)
    monkeypatch.setattr(attention, "_attend_within", fault)
    learner = load_learner(chat, "cpu", "float32")
    found = learner.compute_gradient(adapter, examples, range(3), ignore)
    assert measure_error(flatten(found.tensors), flatten(expected.tensors)) < 1e-4
    assert "not used: variable-length attention" in learner.describe_step()


def test_a_function_that_cannot_be_compiled_runs_as_it_is() -> None:
    def double(values: torch.Tensor) -> torch.Tensor:
        torch._dynamo.graph_break()
        return 2 * values

    function = CompiledFunction(double)
    assert function(torch.ones(1)).item() == 2
    assert function.failure is not None
