"""A task fits a GPU's memory, or the hospital is told beforehand."""

import gc

import numpy as np
import pytest
import torch

from tests.bench._gpu_memory import Step, measure_doctor_and_round, measure_step
from tests.support import model_families, simulated_cuda
from tests.support.chat_task import ChatTask, build_chat_task
from tests.support.model_families import flatten, make_examples, measure_error, save_family
from tests.support.task_specs import changed
from tests.support.workers import assert_close, ignore
from tier_local.common.compute import ComputeOptions
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.language.encoding import Example
from tier_local.learning.training.learner import Learner

GPU = torch.device("cuda:0")
EXAMPLES = [
    Example(row, np.arange(100) > 2, 0)
    for row in np.random.default_rng(1).integers(1, 99, (6, 100), np.int32)
]


@pytest.fixture(scope="module")
def chat(tmp_path_factory: pytest.TempPathFactory) -> ChatTask:
    return build_chat_task(tmp_path_factory.mktemp("chat"))


def load_learner(
    chat: ChatTask, precision: str = "float32", micro_batch_tokens: int | None = None
) -> Learner:
    spec = changed(
        chat.spec, base_model=chat.spec.base_model.model_dump(mode="json") | {"precision": precision}
    )
    return Learner(
        load_kind(spec.data, chat.model_folder),
        spec,
        ComputeOptions(GPU, 1, micro_batch_tokens=micro_batch_tokens),
    )


def test_a_round_needs_no_more_than_the_doctors_trial() -> None:
    doctor_bytes, round_bytes = measure_doctor_and_round()
    assert round_bytes <= 1.1 * doctor_bytes


@pytest.mark.simulated_gpu
def test_a_smaller_gpu_computes_the_same_gradient(chat: ChatTask) -> None:
    learner = load_learner(chat)
    adapter = {name: np.full_like(each, 0.02) for name, each in learner.model.adapter.extract().items()}
    gc.collect()
    torch.cuda.reset_peak_memory_stats()
    before_bytes = torch.cuda.memory_allocated()
    expected = learner.compute_gradient(adapter, EXAMPLES, range(6), ignore)
    with simulated_cuda.memory_size(before_bytes + (torch.cuda.max_memory_allocated() - before_bytes) // 3):
        actual = learner.compute_gradient(adapter, EXAMPLES, range(6), ignore)
    assert learner.get_budget().was_reduced
    assert_close(actual.tensors, expected.tensors, None, 1e-4)


@pytest.mark.simulated_gpu
@pytest.mark.parametrize("is_private", [False, True])
def test_a_site_fits_its_passes_and_checkpoints_only_if_it_must(
    chat: ChatTask, is_private: bool, tmp_path
) -> None:
    task, examples = save_family(chat, "llama", tmp_path), make_examples([160] * 24)
    sizes, checkpoints, gradients = [], [], []
    for free_bytes in (1 << 30, 16 << 20, 4 << 20):
        gc.collect()
        limit_bytes = torch.cuda.memory_allocated() + free_bytes
        torch.cuda.set_per_process_memory_fraction(limit_bytes / torch.cuda.mem_get_info()[1])
        learner = model_families.load_learner(task, "cuda:0", "bfloat16", is_private=is_private)
        adapter, budget = learner.model.adapter.extract(), learner.get_budget()
        if is_private:
            result = learner.sum_clipped_gradients(adapter, examples, [[at] for at in range(24)], ignore)
        else:
            result = learner.compute_gradient(adapter, examples, range(24), ignore)
        assert not budget.was_reduced
        sizes.append(budget.max_tokens)
        checkpoints.append(budget.needs_checkpointing(budget.max_tokens))
        gradients.append(flatten(result.tensors))
        del learner
    assert sizes[0] == 16_384 > sizes[1] > sizes[2]
    assert checkpoints == [False, False, True]
    assert all(measure_error(each, gradients[0]) < 0.05 for each in gradients)


@pytest.mark.parametrize("precision", ["float32", "bfloat16"])
def test_lora_is_computed_in_the_tasks_precision(chat: ChatTask, precision: str) -> None:
    learner, dtypes = load_learner(chat, precision), set()
    layer = next(each for name, each in learner.model.adapter.module.named_modules() if "lora_A." in name)
    layer.register_forward_hook(lambda _, inputs, output: dtypes.update([inputs[0].dtype, output.dtype]))
    learner.compute_gradient(learner.model.adapter.extract(), EXAMPLES, range(2), ignore)
    assert dtypes == {getattr(torch, precision)}


@pytest.mark.simulated_gpu
def test_losses_are_read_once_however_many_micro_batches_a_step_has(chat: ChatTask) -> None:
    def count_blocking_copies(micro_batch_tokens: int) -> int:
        learner = load_learner(chat, "bfloat16", micro_batch_tokens)
        adapter = learner.model.adapter.extract()
        simulated_cuda.take_counts()
        learner.compute_gradient(adapter, EXAMPLES, range(6), ignore)
        syncs = simulated_cuda.take_counts().syncs
        return syncs["download"] + syncs["upload"]

    assert count_blocking_copies(100) == count_blocking_copies(600) > 0


@pytest.mark.simulated_gpu
def test_the_estimate_of_a_step_with_checkpointing_is_close_to_its_peak() -> None:
    heads = {"num_attention_heads": 16, "num_key_value_heads": 4}
    shape = {"vocab_size": 8000, "hidden_size": 2048, "intermediate_size": 5632, "num_hidden_layers": 4}
    result = measure_step(Step("", shape | heads, "bfloat16", 512, 4, True))
    for estimate, peak in zip(result.estimate, result.peak, strict=True):
        assert 0.9 <= estimate / peak <= 1.4
