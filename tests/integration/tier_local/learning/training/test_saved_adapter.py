"""Adapters from PEFT and from earlier runs are evaluated and continued from as they are."""

import json
from copy import deepcopy
from pathlib import Path
from typing import Any

import numpy as np
import peft
import pytest
import torch
from transformers import (
    AutoConfig,
    AutoModel,
    AutoModelForCausalLM,
    AutoModelForImageTextToText,
    AutoModelForSequenceClassification,
)

import collegium
from tests.integration.tier_local.learning.kinds.language.test_export import MULTIMODAL
from tests.integration.tier_local.learning.training.test_architectures import TINY
from tests.support.chat_tokenizer import make_tokenizer
from tests.support.kind_data import make_sentences, make_table, save_tiny_encoder
from tier_local.common.errors import InvalidInputError
from tier_local.learning.training.saved_adapter import SavedAdapter, load_for_task

ROWS = [{"prompt": f"Case {number}?", "completion": f"Rest {number}."} for number in range(12)]
CONFIGS: dict[str, Any] = {
    "lora": peft.LoraConfig(r=3, lora_alpha=7, target_modules=["q_proj", "up_proj"], layers_to_transform=[1]),
    "patterns": peft.LoraConfig(
        r=2, use_rslora=True, rank_pattern={"v_proj": 5}, alpha_pattern={"0.self_attn.q_proj": 30}
    ),
    "anchored_pattern": peft.LoraConfig(alpha_pattern={"^model.layers.0.self_attn.v_proj": 64}),
    "irregular": peft.LoraConfig(target_modules=r".*(0.mlp.up|1.self_attn.o)_proj"),
    "dora": peft.LoraConfig(use_dora=True, use_rslora=True),
    "head": peft.LoraConfig(target_modules=["q_proj", "lm_head"]),
    "tokens": peft.LoraConfig(trainable_token_indices=[99, 70, 80]),
    "embeddings": peft.LoraConfig(modules_to_save=["embed_tokens", "lm_head"]),
    "lora_on_embeddings": peft.LoraConfig(
        target_modules=["q_proj", "embed_tokens", "lm_head"], lora_alpha=20
    ),
    "ia3": peft.IA3Config(),
    "ia3_of_qwen": peft.IA3Config(
        target_modules=["q_proj", "v_proj", "down_proj"], feedforward_modules=["down_proj"]
    ),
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
    options = {"private": False} | options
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
    dtype, folder = torch.bfloat16 if name == "lora" else torch.float32, tmp_path / "peft"
    task = draft(base, model=base)
    base_loss = compute_loss(AutoModelForCausalLM.from_pretrained(base), task)
    # Some random adapters hardly change the loss, and so would show nothing.
    for seed in range(10):
        torch.manual_seed(seed)
        model = save_with_peft(base, deepcopy(CONFIGS[name]), folder, dtype)
        if compute_loss(model, task) != pytest.approx(base_loss, rel=1e-4):
            break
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
        (peft.LoraConfig(modules_to_save=["norm"]), "norm.weight"),
        (peft.LoHaConfig(target_modules=["q_proj"]), "LOHA"),
    ],
)
def test_what_no_task_can_hold_is_refused_by_name(
    config: Any, cause: str, base: Path, plain: collegium.Run, tmp_path: Path
) -> None:
    save_with_peft(base, config, tmp_path)
    with pytest.raises(InvalidInputError, match=cause):
        evaluate(plain, peft=tmp_path)
    with pytest.raises(InvalidInputError, match=cause):
        draft(base, start_from=tmp_path)


def perturb(model: Any, config: Any) -> Any:
    model = peft.get_peft_model(model, config).eval()
    for parameter in (each for each in model.parameters() if each.requires_grad):
        parameter.data += 0.2 * torch.randn_like(parameter)
    return model


def assert_continues(model: Any, task: collegium.Task, folder: Path) -> None:
    assert evaluate(build_run(task, folder))["federated"] == pytest.approx(
        compute_loss(model, task), rel=1e-5
    )


@pytest.mark.parametrize(
    ("options", "is_still_tied"),
    [
        ({}, True),
        ({"modules_to_save": ["embed_tokens", "lm_head"], "ensure_weight_tying": True}, True),
        ({"target_modules": ["q_proj", "embed_tokens"], "ensure_weight_tying": True}, True),
        ({"modules_to_save": ["embed_tokens", "lm_head"]}, False),
        ({"target_modules": ["q_proj", "embed_tokens"]}, False),
    ],
)
def test_saved_embeddings_of_a_tied_model_must_equal_its_head(
    options: dict[str, Any], is_still_tied: bool, tmp_path: Path
) -> None:
    base = save_base(tmp_path / "base", is_tied=True)
    model = perturb(
        AutoModelForCausalLM.from_pretrained(base), peft.LoraConfig(task_type="CAUSAL_LM", **options)
    )
    model.save_pretrained(tmp_path / "peft", save_embedding_layers=True)
    if is_still_tied:
        assert_continues(model, draft(base, start_from=tmp_path / "peft"), tmp_path / "run")
    else:
        with pytest.raises(InvalidInputError, match="ensure_weight_tying"):
            draft(base, start_from=tmp_path / "peft")


@pytest.mark.parametrize("modules", [["lm_head"], ["embed_tokens", "lm_head"]])
def test_changed_weights_under_an_adapted_head_are_kept(
    modules: list[str], base: Path, plain: collegium.Run, tmp_path: Path
) -> None:
    model = AutoModelForCausalLM.from_pretrained(base)
    for name, layer in model.named_modules():
        if name.endswith(tuple(modules)):
            # As a script does for tokens that it adds.
            layer.weight.data[60:100] = layer.weight.data.mean(dim=0)
    model = perturb(model, peft.LoraConfig(task_type="CAUSAL_LM", target_modules=["q_proj", *modules]))
    model.save_pretrained(folder := tmp_path / "peft")
    assert_continues(model, task := draft(base, start_from=folder), tmp_path / "run")
    assert evaluate(plain, peft=folder)["peft"] == pytest.approx(compute_loss(model, task), rel=1e-5)


def test_a_head_that_was_only_rounded_is_not_trained_whole(base: Path, tmp_path: Path) -> None:
    model = AutoModelForCausalLM.from_pretrained(base, dtype="bfloat16")
    perturb(model, peft.LoraConfig(target_modules=["lm_head"])).save_pretrained(tmp_path)
    assert draft(base, start_from=tmp_path).spec.adapter.adapts_head


@pytest.mark.parametrize(("family", "has_tower"), [("gemma3", True), ("qwen3_5", False)])
def test_a_vision_language_models_adapter_continues_on_text(
    family: str, has_tower: bool, tmp_path: Path
) -> None:
    text, vision = MULTIMODAL[family]
    text = TINY | {"vocab_size": 300, "head_dim": 8, "max_position_embeddings": 128} | text
    config, base = AutoConfig.for_model(family, text_config=text, vision_config=vision), tmp_path / "base"
    AutoModelForImageTextToText.from_config(config).save_pretrained(base)
    make_tokenizer().save_pretrained(base)
    # For Qwen3.5 this is the text-only class, whose tensors have other names.
    model = perturb(
        AutoModelForCausalLM.from_pretrained(base),
        peft.LoraConfig(task_type="CAUSAL_LM", target_modules="all-linear"),
    )
    model.save_pretrained(tmp_path / "peft")
    warnings: list[str] = []
    assert_continues(model, draft(base, start_from=tmp_path / "peft", warn=warnings.append), tmp_path / "run")
    assert sum("tower" in each for each in warnings) == has_tower


@pytest.mark.parametrize("use_dora", [False, True])
def test_lora_on_an_encoders_pooler_is_merged_into_it(use_dora: bool, tmp_path: Path) -> None:
    save_tiny_encoder(base := tmp_path / "base")
    # With a pooler, as BERT was published.
    AutoModel.from_pretrained(base).save_pretrained(base)
    rows = make_sentences(80)
    options = {"private": False, "one_row_per_person": True, "model_cache": tmp_path / "cache"}
    config = peft.LoraConfig(
        task_type="SEQ_CLS", target_modules="all-linear", use_dora=use_dora, lora_alpha=20
    )
    labels = len(collegium.draft(rows, base, kind="text-classification", **options).spec.data.labels)
    model = perturb(AutoModelForSequenceClassification.from_pretrained(base, num_labels=labels), config)
    model.save_pretrained(tmp_path / "peft")
    task = collegium.draft(rows, base, kind="text-classification", start_from=tmp_path / "peft", **options)
    pooler = build_run(task, tmp_path / "run").load_adapter()["base_model.model.bert.pooler.dense.weight"]
    np.testing.assert_allclose(pooler, model.merge_and_unload().bert.pooler.dense.weight.detach(), atol=1e-5)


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
