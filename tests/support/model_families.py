"""Small models of the families that run without padding, and checks of their steps for any device."""

import shutil
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import torch
import transformers

from tests.support.chat_task import ChatTask
from tests.support.local_policies import make_private
from tests.support.task_specs import changed
from tests.support.workers import ignore
from tier_local.common.compute import ComputeOptions
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.language.encoding import Example
from tier_local.learning.training.learner import Learner

MAX_TOKENS = 160
_WINDOWED = {"sliding_window": 24, "layer_types": ["sliding_attention", "full_attention"]}
FAMILIES: dict[str, dict[str, Any]] = {
    "llama": {},
    "mistral": {"sliding_window": 24},
    "qwen2": {"use_sliding_window": True, **_WINDOWED},
    "qwen3": {},
    "gemma": {},
    "gemma2": {
        "attn_logit_softcapping": 2.0,
        "final_logit_softcapping": 2.0,
        "query_pre_attn_scalar": 16,
        **_WINDOWED,
    },
    "gemma3_text": {"query_pre_attn_scalar": 16, **_WINDOWED},
}
_SHAPE = {"vocab_size": 304, "hidden_size": 64, "intermediate_size": 128, "num_hidden_layers": 2}
_HEADS = {"num_attention_heads": 4, "num_key_value_heads": 2, "head_dim": 16, "initializer_range": 0.1}


def save_family(chat: ChatTask, family: str, folder: Path) -> ChatTask:
    """Return the task with a random model of a family."""
    shutil.copytree(chat.model_folder, folder, dirs_exist_ok=True)
    torch.manual_seed(1)
    config = transformers.AutoConfig.for_model(family, **_SHAPE, **_HEADS, **FAMILIES[family])
    transformers.AutoModelForCausalLM.from_config(config).save_pretrained(folder)
    return replace(chat, model_folder=folder)


def load_learner(
    chat: ChatTask,
    device: str,
    precision: str,
    *,
    is_private: bool = False,
    checkpoints: bool = False,
    data: dict[str, Any] | None = None,
    adapter: dict[str, Any] | None = None,
    **compute: Any,
) -> Learner:
    """Return a learner whose adapter has random weights, the same in every call."""
    spec = changed(
        chat.spec,
        adapter={"method": "lora", "rank": 8, "alpha": 16, **(adapter or {})},
        base_model=chat.spec.base_model.model_dump(mode="json") | {"precision": precision},
        data={"kind": "chat", "template": "plain", "max_tokens": MAX_TOKENS, **(data or {})},
        training={"steps": 2, "batch_size": 32, "learning_rate": 0.01, "seed": 1},
    )
    spec = make_private(spec, sample_rate=1) if is_private else spec
    options = ComputeOptions(torch.device(device), 1, **compute)
    learner = Learner(load_kind(spec.data, chat.model_folder), spec, options)
    if checkpoints:
        learner.get_budget().max_stored_tokens = 0
    random, shapes = np.random.default_rng(1), learner.model.adapter.extract()
    learner.with_adapter(
        {name: 0.05 * random.standard_normal(each.shape, np.float32) for name, each in shapes.items()}
    )
    return learner


def make_examples(lengths: Sequence[int], seed: int = 1) -> list[Example]:
    """Return examples whose second half is the completion. None has the token 1."""
    random = np.random.default_rng(seed)
    return [
        Example(random.integers(2, 300, each, np.int32), np.arange(each) >= each // 2, 0) for each in lengths
    ]


def flatten(tensors: dict[str, np.ndarray]) -> np.ndarray:
    return np.concatenate([each.ravel() for each in tensors.values()]).astype(np.float64)


def measure_error(found: np.ndarray, expected: np.ndarray) -> float:
    return float(np.linalg.norm(found - expected) / np.linalg.norm(expected))


def assert_plain_step_matches_stock(chat: ChatTask, device: str, precision: str, **options: Any) -> Learner:
    """Compare a step's gradient and a vote with those of Transformers' padded, eager forward pass."""
    fast = load_learner(chat, device, precision, **options)
    stock = load_learner(chat, device, precision, attn_implementation="eager")
    adapter, examples = fast.model.adapter.extract(), make_examples([150, 7, 33, 90, 2])
    tolerance = 1e-4 if precision == "float32" else 0.08
    found, expected = (each.compute_gradient(adapter, examples, range(5), ignore) for each in (fast, stock))
    assert measure_error(flatten(found.tensors), flatten(expected.tensors)) < tolerance
    found, expected = (
        each.evaluate_per_example({"base": None, "own": adapter}, examples, ignore) for each in (fast, stock)
    )
    assert measure_error(flatten(found), flatten(expected)) < tolerance / 4
    assert "not used" not in fast.describe_step()
    assert "variable-length" in fast.describe_step()
    assert "variable-length" not in stock.describe_step()
    return fast


def compute_rows(learner: Learner, patients: Sequence[Sequence[Example]]) -> np.ndarray:
    """Return each patient's unclipped gradient from one shared pass."""
    assert learner.model.shared_passes is not None, learner.describe_step()
    pieces, _ = learner.model.shared_passes.compute(patients)
    return torch.cat([each.flatten(1) for each in pieces], dim=1).double().cpu().numpy()


def assert_patients_are_independent(chat: ChatTask, device: str, precision: str, **options: Any) -> Learner:
    """Compare a patient's gradient in other company bit by bit, and with passes of their own."""
    learner = load_learner(chat, device, precision, is_private=True, **options)
    own, others = make_examples([150, 21]), [[each] for each in make_examples([3, 64, 97, 160, 33], seed=2)]
    broken = [replace(each, input_ids=np.ones_like(each.input_ids)) for each in others[2]]
    (alone,) = compute_rows(learner, [own])
    # Only that patient has this token. The head may share the weights, so they stay as they are.
    learner.model.adapter.module.get_input_embeddings().register_forward_hook(
        lambda _, inputs, output: output.masked_fill((inputs[0] == 1)[..., None], torch.nan)
    )
    for before, after in (([], others), (others, []), (others[:1], others[3:]), ([broken], [broken])):
        rows = compute_rows(learner, [*before, own, *after])
        np.testing.assert_array_equal(rows[len(before)], alone)
    assert np.isnan(rows[0]).any()

    stock = load_learner(chat, device, precision, attn_implementation="eager")
    expected = stock.compute_gradient(stock.model.adapter.extract(), own, range(2), ignore)
    assert measure_error(alone, flatten(expected.tensors)) < (1e-4 if precision == "float32" else 0.08)
    return learner
