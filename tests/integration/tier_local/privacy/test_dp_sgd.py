"""DP-SGD's sensitivity in every configuration, its agreement with Opacus, and an audit of its ε."""

import os
import shutil
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
import transformers
from opacus import GradSampleModule
from opacus.optimizers import DPOptimizer

from tests.integration.tier_local.learning.kinds.test_builtin_kinds import CASES as KINDS
from tests.support import kind_data
from tests.support.chat_task import ChatTask, build_chat_task
from tests.support.devices import ADAPTERS
from tests.support.kind_tasks import DraftedTask
from tests.support.local_policies import make_private
from tests.support.task_specs import changed
from tests.support.workers import LORA, ignore
from tier_local.common.compute import ComputeOptions
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.language.encoding import Example
from tier_local.learning.kinds.module import ArrayExample
from tier_local.learning.models import model_cache
from tier_local.learning.tasks.check import load_records
from tier_local.learning.training import dp_sgd
from tier_local.learning.training.error_boundary import ErrorBoundary
from tier_local.learning.training.label_offsets import with_offsets
from tier_local.learning.training.learner import Learner
from tier_local.learning.training.task_model import AnyExample
from tier_local.privacy.accounting import calibrate
from tier_local.privacy.attacks import bound_epsilon

pytestmark = pytest.mark.usefixtures("no_memory_limit")
CLIP_NORM = 1e-4
METHODS = {name: {"method": name, **options} for name, options in ADAPTERS.items()} | {
    "frozen_a": LORA | {"freeze_a": True, "layers_to_transform": [2, 3]},
    "rslora": LORA | {"method": "rslora"},
    "tokens": LORA | {"trainable_token_indices": "all"},
    "full": {"method": "full"},
}
IS_DEEP = os.environ.get("COLLEGIUM_DEEP") == "1"


def list_configurations() -> Iterator[tuple[str, str, bool]]:
    """Yield every method in every precision. Checkpointing alternates, and with `DEEP=1` both are tried."""
    for row, method in enumerate(METHODS):
        precisions = ["float32"] if method == "full" else ["float32", "bfloat16", "float16", "nf4"]
        for column, precision in enumerate(precisions):
            if method == "prefix_tuning":
                yield method, precision, False
            elif method == "full" or IS_DEEP:
                yield from ((method, precision, each) for each in (False, True))
            else:
                yield method, precision, (row + column) % 2 == 1


CONFIGURATIONS = list(list_configurations())


@pytest.fixture(scope="module")
def chat(tmp_path_factory: pytest.TempPathFactory) -> ChatTask:
    return build_chat_task(tmp_path_factory.mktemp("chat"))


def load_learner(
    chat: ChatTask, method: str, precision: str = "float32", folder: Path | None = None, **sections: Any
) -> Learner:
    base_model = chat.spec.base_model.model_dump(mode="json") | {"precision": precision}
    spec = make_private(changed(chat.spec, adapter=METHODS[method], base_model=base_model, **sections))
    learner = Learner(load_kind(spec.data, folder or chat.model_folder), spec, ComputeOptions(threads=1))
    random, tensors = np.random.default_rng(1), learner.model.adapter.extract()
    learner.with_adapter(None)
    learner.with_adapter(
        {name: each + 0.02 * random.standard_normal(each.shape, np.float32) for name, each in tensors.items()}
    )
    return learner


def make_examples() -> list[Example]:
    """Return examples whose common prefix invites packing."""
    random = np.random.default_rng(1)
    return [
        Example(
            np.array([5, 6, 7, 8, *random.integers(1, 100, extra)], np.int32),
            np.arange(4 + extra) > 3,
            extra % 2,
        )
        for extra in (2, 2, 2, 3, 5, 2)
    ]


def read_gradient(learner: Learner) -> torch.Tensor:
    return torch.cat([each.grad.flatten() for each in learner.model.adapter.list_trainable()]).double()


def sum_gradients(
    learner: Learner,
    patients: Sequence[Sequence[AnyExample]],
    clip_norm: float = CLIP_NORM,
    *,
    is_strict: bool = True,
) -> torch.Tensor:
    examples = [each for patient in patients for each in patient]
    rows = iter(learner.model.prepare_training(examples, range(len(examples)), 100))
    grouped = [[next(rows) for _ in patient] for patient in patients]
    dp_sgd.sum_clipped_gradients(
        learner.model, grouped, clip_norm, 2, ignore, ErrorBoundary(is_strict=is_strict)
    )
    return read_gradient(learner)


def assert_sensitivity(learner: Learner, examples: Sequence[AnyExample]) -> None:
    """Assert that a patient with one record, and one with three, each move the sum by the clip norm."""
    others, before = [[examples[0]], [examples[1]]], learner.model.adapter.extract()
    without = sum_gradients(learner, others)
    for patient in (examples[2:3], examples[3:6]):
        change = sum_gradients(learner, [patient, *others]) - without
        assert float(change.norm()) == pytest.approx(CLIP_NORM, rel=1e-4)
    # Running statistics would carry the records past the clipping.
    np.testing.assert_equal(learner.model.adapter.extract(), before)


@pytest.mark.parametrize(("method", "precision", "checkpointing"), CONFIGURATIONS)
def test_sensitivity_of_language_models(
    chat: ChatTask, method: str, precision: str, checkpointing: bool
) -> None:
    training = chat.spec.training.model_dump() | {"gradient_checkpointing": checkpointing}
    assert_sensitivity(load_learner(chat, method, precision, training=training), make_examples())


def test_sensitivity_with_lora_on_the_head(chat: ChatTask, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(METHODS, "head", LORA | {"target_modules": ["all_linear", "lm_head"]})
    assert_sensitivity(load_learner(chat, "head"), make_examples())


def test_sensitivity_when_positions_depend_on_the_longest_row(chat: ChatTask, tmp_path: Path) -> None:
    shutil.copytree(chat.model_folder, tmp_path, dirs_exist_ok=True)
    config = transformers.AutoConfig.from_pretrained(tmp_path)
    factors = {"short_factor": [1.0] * (config.head_dim // 2), "long_factor": [50.0] * (config.head_dim // 2)}
    config.rope_parameters |= {"rope_type": "longrope", "original_max_position_embeddings": 7, **factors}
    config.save_pretrained(tmp_path)
    learner = load_learner(chat, "frozen_a", folder=tmp_path)
    assert learner.model.per_example_layers
    assert_sensitivity(learner, make_examples())


@pytest.mark.parametrize("labels", [["a", "b"], ["yes", "no"]])
def test_sensitivity_of_choices(chat: ChatTask, labels: list[str]) -> None:
    data = {"kind": "choices", "template": "plain", "labels": labels, "max_tokens": 32}
    learner = load_learner(chat, "frozen_a", data=data)
    for offsets_S in (None, np.array([0.5, -2.0])):
        assert_sensitivity(learner, with_offsets(make_examples(), offsets_S))
    for with_gradient in (True, False):
        learner.run_self_test(learner.model.adapter.extract(), with_gradient=with_gradient)


@pytest.mark.parametrize("case", KINDS)
def test_sensitivity_of_other_kinds(case: str, tmp_path: Path) -> None:
    name, make_rows, model_type, changes, _ = KINDS[case]
    save = kind_data.save_tiny_image_model if "image" in name else kind_data.save_tiny_encoder
    options = ["--model", save(tmp_path / "base", model_type)] if model_type else []
    task = DraftedTask(tmp_path, name, make_rows(60), options, **changes)
    kind = load_kind(task.spec.data, model_cache.find(task.spec.base_model, tmp_path / "models"))
    examples = kind.encode(load_records(kind, task.rows)).examples
    learner = Learner(kind, make_private(task.spec, max_steps=1000), ComputeOptions(threads=1))
    assert_sensitivity(learner, examples)
    assert kind.build_synthetic_example(0) is not None
    for with_gradient in (True, False):
        learner.run_self_test(learner.model.adapter.extract(), with_gradient=with_gradient)


@pytest.mark.parametrize("clip_norm", [CLIP_NORM, 1000])
@pytest.mark.parametrize("model_type", ["gpt2", "llama", "mistral", "qwen2", "qwen3"])
def test_both_paths_match_opacus(chat: ChatTask, model_type: str, clip_norm: float, tmp_path: Path) -> None:
    shutil.copytree(chat.model_folder, tmp_path, dirs_exist_ok=True)
    heads = {"num_attention_heads": 2, "num_key_value_heads": 2, "head_dim": 8}
    config = transformers.AutoConfig.for_model(
        model_type, vocab_size=300, hidden_size=16, intermediate_size=32, num_hidden_layers=2, **heads
    )
    torch.manual_seed(1)
    transformers.AutoModelForCausalLM.from_config(config).save_pretrained(tmp_path)
    learner, examples = load_learner(chat, "lora", folder=tmp_path), make_examples()[:3]
    assert learner.model.per_example_layers
    together = sum_gradients(learner, [[each] for each in examples], clip_norm)
    alone = sum(sum_gradients(learner, [[each]], clip_norm) for each in examples)

    model = GradSampleModule(learner.model.adapter.module.train(), loss_reduction="sum", strict=False)
    optimizer = DPOptimizer(
        torch.optim.SGD(learner.model.adapter.list_trainable()),
        noise_multiplier=0,
        max_grad_norm=clip_norm,
        expected_batch_size=None,
        loss_reduction="sum",
    )
    input_ids = torch.tensor(np.stack([each.input_ids for each in examples]), dtype=torch.long)
    logits = model(input_ids=input_ids).logits[:, 3:-1].transpose(1, 2)
    torch.nn.functional.cross_entropy(logits, input_ids[:, 4:], reduction="none").mean(1).sum().backward()
    optimizer.pre_step()
    expected = read_gradient(learner)
    assert max((together - expected).norm(), (alone - expected).norm()) < 1e-4 * expected.norm()


def test_a_diverging_patient_counts_as_zero_and_affects_no_other(chat: ChatTask) -> None:
    learner, (first, second, *_) = load_learner(chat, "frozen_a"), make_examples()
    learner.model.adapter.module.get_input_embeddings().weight[second.input_ids[-2]] = torch.nan
    torch.testing.assert_close(
        sum_gradients(learner, [[first], [second]], 1),
        sum_gradients(learner, [[first]], 1),
        rtol=0,
        atol=1e-5,
    )


@pytest.mark.parametrize("method", ["frozen_a", "lora", "ia3"])
def test_a_failing_patient_counts_as_zero_and_affects_no_other(chat: ChatTask, method: str) -> None:
    """With `frozen_a` the patients share cached activations, and with both LoRAs a pass."""
    learner, (first, second, third, *_) = load_learner(chat, method), make_examples()
    failing = replace(second, input_ids=second.input_ids + 10**6)
    for patient in ([failing], [third, third, failing]):
        torch.testing.assert_close(
            sum_gradients(learner, [[first], patient, [third]], 1, is_strict=False),
            sum_gradients(learner, [[first], [third]], 1),
            rtol=0,
            atol=1e-5,
        )


def test_an_empty_batch_gets_the_stated_noise_and_a_stays_frozen(chat: ChatTask) -> None:
    training = chat.spec.training.model_dump() | {"max_grad_norm": 3, "steps": 1}
    learner = load_learner(chat, "frozen_a", training=training)
    parent, gradients = learner.model.adapter.extract(), []
    for _ in range(2):
        trained = learner.train(
            parent, [], "same", 1, lambda *_: gradients.append(read_gradient(learner)), patients=[]
        )
    assert float(gradients[0].std()) == pytest.approx(3 * 1.6, rel=0.1)
    assert abs(np.corrcoef(*gradients)[0, 1]) < 0.15
    assert all(
        np.array_equal(each, parent[name]) == ("lora_A" in name) for name, each in trained.tensors.items()
    )


@pytest.mark.parametrize("has_noise", [True, False])
def test_a_one_run_audit_stays_below_epsilon(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_noise: bool
) -> None:
    """The worst case: each target alone moves one weight of a linear model, with three records."""
    task, targets = DraftedTask(tmp_path, "tabular-classification", kind_data.make_table(60)), 1000
    spec = make_private(
        changed(
            task.spec,
            training={"steps": 4, "batch_size": 8, "learning_rate": 0.01, "max_grad_norm": 0.01, "seed": 1},
        ),
        epsilon=2,
        max_steps=4,
        sample_rate=0.5,
    )
    spec, kind = changed(spec, privacy=calibrate(spec.privacy).model_dump()), load_kind(spec.data, None)
    monkeypatch.setattr(kind, "build_model", lambda: torch.nn.Linear(targets, 2, bias=False))
    if not has_noise:
        monkeypatch.setattr(dp_sgd, "add_noise", ignore)
    is_member = np.random.default_rng(1).random(targets) < 0.5
    examples = [ArrayExample(each, np.array(1), 1) for each in np.eye(targets, dtype=np.float32)[is_member]]
    patients = [[index] * 3 for index in range(len(examples))]
    parent = {"weight": np.zeros((2, targets), np.float32)}
    weight = (
        Learner(kind, spec, ComputeOptions(threads=1))
        .train(parent, examples, "", 1, ignore, patients=patients)
        .tensors["weight"]
    )
    assert (bound_epsilon((weight[1] - weight[0])[None], is_member, 1e-5) < 2) == has_noise
