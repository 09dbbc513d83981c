"""Models that overflow in float16 are refused before anything is trained."""

import json
from pathlib import Path

import pytest
import torch
from transformers import AutoConfig, AutoModelForCausalLM

import collegium
from contracts.task import TaskSpec
from deploy.demo import random_llama
from tier_local.common.errors import InvalidInputError
from tier_local.learning.models import float16, language_model
from tier_local.learning.tasks.task import Task
from tier_local.site.model import load_task_kind
from tier_local.site.settings import SiteFile

_REFUSAL = "base_model/precision"


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a folder with a tiny Gemma 2, and records for it."""
    folder = tmp_path_factory.mktemp("gemma")
    random_llama.write(folder / "model")
    sizes = {"hidden_size": 64, "intermediate_size": 64, "num_hidden_layers": 2, "head_dim": 8}
    config = AutoConfig.for_model("gemma2", vocab_size=300, **sizes)
    AutoModelForCausalLM.from_config(config).save_pretrained(folder / "model")
    rows = [{"prompt": f"Case {number}?", "completion": f"Note {number}."} for number in range(60)]
    (folder / "rows.jsonl").write_text("\n".join(map(json.dumps, rows)))
    return folder


def draft(folder: Path, precision: str) -> Task:
    options = {"private": False, "model_cache": folder / "models", "one_row_per_person": True}
    return collegium.draft(folder / "rows.jsonl", str(folder / "model"), precision=precision, **options)


@pytest.mark.parametrize(
    ("model_type", "overflows"),
    [
        *((each, True) for each in ("gemma2", "gemma3", "gemma3_text", "glm4_moe", "gpt_oss", "qwen3_moe")),
        *((each, False) for each in ("gemma", "llama", "mistral", "qwen2_moe", "qwen3")),
    ],
)
def test_a_family_is_told_from_its_namesakes(model_type: str, overflows: bool) -> None:
    assert float16.overflows_in_float16(AutoConfig.for_model(model_type)) == overflows


def test_the_language_model_inside_another_counts() -> None:
    assert float16.overflows_in_float16(
        AutoConfig.for_model("paligemma", text_config={"model_type": "gemma2"})
    )


def test_a_model_that_was_quantized_in_float16_is_refused() -> None:
    quantization = {"quant_method": "bitsandbytes", "load_in_4bit": True}
    config = AutoConfig.for_model("gemma2", dtype="float16", quantization_config=quantization)
    with pytest.raises(InvalidInputError, match=_REFUSAL):
        float16.require_no_overflow(config, "nf4")


def test_draft_check_and_a_site_refuse_float16(folder: Path, tmp_path: Path) -> None:
    with pytest.raises(InvalidInputError, match=_REFUSAL):
        draft(folder, "float16")
    task = draft(folder, "bfloat16")
    with pytest.raises(InvalidInputError, match=_REFUSAL):
        task.update(base_model={"precision": "float16"}).check(folder / "rows.jsonl")

    stored = json.loads(task.build(tmp_path / "task").spec.canonical_bytes())
    stored["base_model"]["precision"] = "float16"
    spec = TaskSpec.model_validate_json(json.dumps(stored))
    missing = dict.fromkeys(("data_folder", "progress_file", "policy_file", "state_folder"), tmp_path / "no")
    site = SiteFile(site="north", model_cache=folder / "models", threads=1, **missing)
    with pytest.raises(InvalidInputError, match=_REFUSAL):
        load_task_kind(site, spec)


def test_nf4_is_refused_only_without_bfloat16(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert language_model.load_model(folder / "model", "nf4", torch.device("cpu")).dtype == torch.bfloat16
    for module in (language_model, float16):
        monkeypatch.setattr(module, "has_bfloat16", lambda _: False)
    with pytest.raises(InvalidInputError, match=_REFUSAL):
        language_model.load_model(folder / "model", "nf4", torch.device("cpu"))
