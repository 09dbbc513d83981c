"""Adapters from PEFT and from earlier runs are evaluated and continued from as they are."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import peft
import pytest
import torch
from transformers import AutoConfig, AutoModelForCausalLM

import collegium
from tests.integration.tier_local.training.test_architectures import TINY
from tests.support.chat_tokenizer import make_tokenizer
from tests.support.kind_data import make_table
from tier_local.errors import InvalidInputError
from tier_local.training.saved_adapter import SavedAdapter, load_for_task

ROWS = [{"prompt": f"Case {number}?", "completion": f"Rest {number}."} for number in range(12)]
CONFIGS: dict[str, Any] = {
    "lora": peft.LoraConfig(r=3, lora_alpha=7, target_modules=["q_proj", "up_proj"], layers_to_transform=[1]),
    "patterns": peft.LoraConfig(
        r=2, use_rslora=True, rank_pattern={"v_proj": 5}, alpha_pattern={"0.self_attn.q_proj": 30}
    ),
    "irregular": peft.LoraConfig(target_modules=r".*(0.mlp.up|1.self_attn.o)_proj"),
    "dora": peft.LoraConfig(use_dora=True, use_rslora=True),
    "head": peft.LoraConfig(target_modules=["q_proj", "lm_head"]),
    "tokens": peft.LoraConfig(trainable_token_indices=[99, 70, 80]),
    "embeddings": peft.LoraConfig(modules_to_save=["embed_tokens", "lm_head"]),
    "ia3": peft.IA3Config(),
    "p_tuning": peft.PromptEncoderConfig(num_virtual_tokens=3, encoder_hidden_size=8),
    "prefix": peft.PrefixTuningConfig(num_virtual_tokens=3),
}


def save_base(folder: Path, seed: int = 1, *, is_tied: bool = False) -> Path:
    (tokenizer := make_tokenizer()).save_pretrained(folder)
    torch.manual_seed(seed)
    sizes = TINY | {"vocab_size": len(tokenizer), "num_hidden_layers": 2, "tie_word_embeddings": is_tied}
    sizes["max_position_embeddings"] = 128
    AutoModelForCausalLM.from_config(AutoConfig.for_model("llama", **sizes)).save_pretrained(folder)
    return folder


@pytest.fixture(scope="module")
def base(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return save_base(tmp_path_factory.mktemp("saved") / "base")


def draft(base: Path, **options: Any) -> collegium.Task:
    return collegium.draft(ROWS, one_row_per_person=True, model_cache=base.with_name("cache"), **options)


def build_run(task: collegium.Task, folder: Path) -> collegium.Run:
    return collegium.Run.load(task.build(folder).folder, task.model_cache)


@pytest.fixture(scope="module")
def plain(base: Path) -> collegium.Run:
    return build_run(draft(base, model=base), base.with_name("plain"))


def save_with_peft(base: Path, config: Any, folder: Path, dtype: torch.dtype = torch.float32) -> Any:
    """Save an adapter with random weights, and return the model that PEFT loads from it."""
    config.task_type = "CAUSAL_LM"
    model = peft.get_peft_model(AutoModelForCausalLM.from_pretrained(base), config)
    for parameter in (each for each in model.parameters() if each.requires_grad):
        parameter.data = (parameter.data + 0.2 * torch.randn_like(parameter)).to(dtype)
    model.save_pretrained(folder)
    return peft.AutoPeftModelForCausalLM.from_pretrained(folder)


def compute_loss(model: Any, task: collegium.Task) -> float:
    examples = task.load_kind().encode(task.check(ROWS).records).examples
    batches = ({name: torch.tensor([ids]) for name, ids in each.to_json().items()} for each in examples)
    return float(np.mean([model(**each).loss.item() for each in batches]))


def evaluate(run: collegium.Run, /, **compare: Path) -> dict[str, float]:
    models = run.evaluate(ROWS, compare=compare, num_generated=0, intervals=False).models
    return {name: metrics["loss_nats"].value for name, metrics in models.items()}


@pytest.mark.parametrize("name", CONFIGS)
def test_the_loss_is_that_of_peft(name: str, base: Path, plain: collegium.Run, tmp_path: Path) -> None:
    dtype = torch.bfloat16 if name == "lora" else torch.float32
    model = save_with_peft(base, CONFIGS[name], folder := tmp_path / "peft", dtype)
    task = draft(base, start_from=folder)
    continued = build_run(task, tmp_path / "run")
    losses, expected = evaluate(plain, peft=folder, run=continued.folder), compute_loss(model, task)
    assert losses["peft"] == pytest.approx(expected, rel=1e-5)
    assert losses["run"] == pytest.approx(expected, rel=1e-5)
    assert losses["base"] != pytest.approx(expected, rel=5e-5)


def test_a_wider_task_starts_from_the_same_function(base: Path, plain: collegium.Run, tmp_path: Path) -> None:
    model = save_with_peft(base, CONFIGS["lora"], tmp_path / "peft")
    task = draft(base, start_from=tmp_path / "peft")
    adapter = task.spec.adapter
    assert (adapter.rank, adapter.alpha, adapter.layers_to_transform) == (3, 7, (1,))
    wider = build_run(task.update(adapter=plain.spec.adapter.model_dump(mode="json")), tmp_path / "run")
    assert evaluate(wider)["federated"] == pytest.approx(compute_loss(model, task), rel=1e-5)
    without_model = load_for_task(SavedAdapter.read(tmp_path / "peft"), plain.spec)
    np.testing.assert_equal(without_model, dict(wider.load_adapter()))
    for narrower in ({"rank": 2}, {"target_modules": ["q_proj"]}, {"method": "dora"}):
        with pytest.raises(InvalidInputError):
            task.update(adapter=narrower).build(tmp_path / "narrower")


@pytest.mark.parametrize(
    ("config", "cause"),
    [
        (peft.LoraConfig(init_lora_weights="pissa"), "init_lora_weights"),
        (peft.LoraConfig(alora_invocation_tokens=[5]), "alora_invocation_tokens"),
        (peft.LoraConfig(target_modules=["q_proj", "embed_tokens"]), "lora_embedding"),
        (peft.LoHaConfig(target_modules=["q_proj"]), "LOHA"),
    ],
)
def test_what_no_task_can_hold_is_refused_by_name(
    config: Any, cause: str, base: Path, plain: collegium.Run, tmp_path: Path
) -> None:
    save_with_peft(base, config, tmp_path)
    with pytest.raises(InvalidInputError, match=cause):
        evaluate(plain, peft=tmp_path)


def test_a_run_of_another_base_model_is_refused(base: Path, plain: collegium.Run, tmp_path: Path) -> None:
    with pytest.raises(InvalidInputError, match="`model`"):
        draft(base, model=save_base(tmp_path / "other", seed=2), start_from=plain.folder)


def test_a_drafts_file_publishes_only_the_adapter_that_its_author_had(base: Path, tmp_path: Path) -> None:
    save_with_peft(base, CONFIGS["lora"], tmp_path / "peft")
    task, file = draft(base, start_from=tmp_path / "peft"), tmp_path / "task.toml"
    task.save(file)
    loaded = collegium.Task.load(file, task.model_cache)
    assert loaded.has_outside_start
    save_with_peft(base, CONFIGS["lora"], tmp_path / "peft")
    with pytest.raises(InvalidInputError, match="start_from_digest"):
        loaded.build(tmp_path / "run")
    (file := tmp_path / "task.json").write_text(json.dumps(task.settings))
    with pytest.raises(InvalidInputError, match="start_from_digest"):
        collegium.Task.load(file, task.model_cache)


@pytest.mark.slow
def test_a_simulation_continues_a_run_with_its_scales(tmp_path: Path) -> None:
    options = {"one_row_per_person": True, "private": False, "rounds": 1, "model_cache": tmp_path / "cache"}
    rows, new_rows, test = make_table(200), make_table(200, seed=2), make_table(60, seed=1)
    task = collegium.draft(rows, kind="tabular-classification", **options)
    first = collegium.simulate(task, rows, networks=2, out=tmp_path / "first", threads=1)
    task = collegium.draft(new_rows, start_from=first.folder, **options)
    assert build_run(task, tmp_path / "start").predict(test) == first.predict(test)
    second = collegium.simulate(task, new_rows, networks=2, out=tmp_path / "second", threads=1)
    assert second.spec.initial_adapter_digest == first.rounds[-1].model_digest
    assert second.rounds[0].losses_before_nats

    unrelated = collegium.draft(new_rows, kind="tabular-classification", **options)
    with pytest.raises(InvalidInputError, match=r"data\.options"):
        unrelated.update(start_from=str(first.folder)).build(tmp_path / "unrelated")
