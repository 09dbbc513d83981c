"""Base models that were published in 4 bits."""

import json
from pathlib import Path

import pytest
import torch
from transformers import AutoConfig, AutoModelForCausalLM, BitsAndBytesConfig

import collegium
from deploy.demo import random_llama
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.learning.training.learner import Learner


@pytest.mark.parametrize("stored", ["bfloat16", "float16"])
def test_a_draft_trains_a_4_bit_gpt2_and_float32_is_refused(stored: str, tmp_path: Path) -> None:
    config = AutoConfig.for_model("gpt2", vocab_size=300, n_embd=64, n_layer=2, n_head=2, eos_token_id=1)
    AutoModelForCausalLM.from_config(config).save_pretrained(tmp_path / "plain")
    random_llama.write(folder := tmp_path / "model")
    quantization = BitsAndBytesConfig(load_in_4bit=True, bnb_4bit_quant_type="nf4")
    AutoModelForCausalLM.from_pretrained(
        tmp_path / "plain", dtype=stored, quantization_config=quantization, device_map="cpu"
    ).save_pretrained(folder)
    rows = [{"prompt": f"Case {number}?", "completion": f"Note {number}."} for number in range(60)]
    (file := tmp_path / "rows.jsonl").write_text("\n".join(map(json.dumps, rows)))
    task = collegium.draft(
        file, str(folder), private=False, model_cache=tmp_path / "models", one_row_per_person=True
    )
    with pytest.raises(InvalidInputError, match="base_model/precision"):
        task.update(base_model={"precision": "float32"}).build(tmp_path / "refused")
    learner = Learner(
        task.load_kind(), task.build(tmp_path / "task").spec, ComputeOptions(torch.device("cpu"), 1)
    )
    learner.run_self_test(learner.model.adapter.extract(), with_gradient=True)
