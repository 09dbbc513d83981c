"""A PEFT folder that no task can hold becomes a base model with the same outputs."""

import re
import shlex
from contextlib import chdir
from pathlib import Path
from typing import Any

import peft
import pytest
import torch
from transformers import AutoModelForCausalLM, AutoTokenizer
from typer.testing import CliRunner

from collegium.cli.main import app
from tests.integration.tier_local.learning.training.test_saved_adapter import (
    build_run,
    compute_loss,
    draft,
    evaluate,
    save_base,
    save_with_peft,
)
from tests.support.paths import REPOSITORY
from tier_local.common.errors import InvalidInputError
from tier_local.learning.training.merging import merge_adapter

pytestmark = pytest.mark.slow

CONFIGS: dict[str, Any] = {
    "norms": peft.LoraConfig(modules_to_save=["norm"]),
    "embeddings": peft.LoraConfig(target_modules=["q_proj", "embed_tokens"]),
    "head": peft.LoraConfig(target_modules=["lm_head"]),
    "saved_apart": peft.LoraConfig(modules_to_save=["embed_tokens", "lm_head"]),
    "tied_tokens": peft.LoraConfig(trainable_token_indices=[70, 99]),
    "pissa": peft.LoraConfig(init_lora_weights="pissa"),
    "loha": peft.LoHaConfig(target_modules=["q_proj"]),
    "ia3": peft.IA3Config(target_modules=["q_proj", "up_proj"], feedforward_modules=["up_proj"]),
}
INPUT_IDS = torch.tensor([[5, 70, 99, 100]])


@pytest.fixture(scope="module")
def base(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return save_base(tmp_path_factory.mktemp("merging") / "base", is_tied=True)


def merge(adapter: Path, base: Path, model: str | None = None) -> Any:
    merge_adapter(adapter, adapter.with_name("merged"), base.with_name("cache"), model)
    return AutoModelForCausalLM.from_pretrained(adapter.with_name("merged"))


@pytest.mark.parametrize("name", CONFIGS)
def test_the_merged_model_has_the_outputs_of_peft(name: str, base: Path, tmp_path: Path) -> None:
    expected = save_with_peft(base, CONFIGS[name], tmp_path / "peft")(input_ids=INPUT_IDS).logits
    merged = merge(tmp_path / "peft", base)
    torch.testing.assert_close(merged(INPUT_IDS).logits, expected, atol=1e-4, rtol=1e-4)
    is_tied = merged.lm_head.weight is merged.get_input_embeddings().weight
    assert is_tied == (name not in ("embeddings", "head", "saved_apart"))


def test_added_tokens_keep_their_ids_and_rows(base: Path, tmp_path: Path) -> None:
    tokenizer, model = AutoTokenizer.from_pretrained(base), AutoModelForCausalLM.from_pretrained(base)
    tokenizer.add_tokens(["apixaban"])
    model.resize_token_embeddings(len(tokenizer), mean_resizing=False)
    adapted = peft.get_peft_model(model, peft.LoraConfig(init_lora_weights=False))
    adapted.save_pretrained(str(tmp_path / "peft"), save_embedding_layers=True)
    tokenizer.save_pretrained(tmp_path / "peft")
    merged = merge(tmp_path / "peft", base)
    input_ids = AutoTokenizer.from_pretrained(tmp_path / "merged").encode("apixaban", return_tensors="pt")
    assert input_ids[0, -1] == len(tokenizer) - 1
    torch.testing.assert_close(merged(input_ids).logits, adapted(input_ids).logits, atol=1e-4, rtol=1e-4)


def test_the_guides_command_makes_a_refused_adapter_a_base_model(base: Path, tmp_path: Path) -> None:
    model = save_with_peft(base, CONFIGS["norms"], tmp_path / "my-adapter")
    with pytest.raises(InvalidInputError, match="collegium merge"):
        draft(base, start_from=tmp_path / "my-adapter").build(tmp_path / "refused")
    (command,) = re.findall(
        "^collegium (merge .*)", (REPOSITORY / "docs/how-to/language-models.md").read_text(), re.M
    )
    with chdir(tmp_path):
        assert CliRunner().invoke(app, shlex.split(command)).exit_code == 0
    task = draft(base, model=tmp_path / "my-model")
    loss = evaluate(build_run(task, tmp_path / "run"))["base"]
    assert loss == pytest.approx(compute_loss(model, task), rel=1e-5)


@pytest.mark.parametrize("blocks", [1, 3])
def test_an_adapter_of_another_model_is_refused_and_nothing_is_written(
    blocks: int, base: Path, tmp_path: Path
) -> None:
    other = AutoModelForCausalLM.from_pretrained(base, num_hidden_layers=blocks)
    peft.get_peft_model(other, peft.LoraConfig()).save_pretrained(str(tmp_path / "peft"))
    with pytest.raises(InvalidInputError, match="--model"):
        merge(tmp_path / "peft", base, str(base))
    assert [each.name for each in tmp_path.iterdir()] == ["peft"]


def test_a_merge_that_changes_the_outputs_is_not_written(
    base: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    save_with_peft(base, CONFIGS["embeddings"], tmp_path / "peft")
    monkeypatch.setattr(peft.tuners.lora.Embedding, "merge", lambda *_, **__: None)
    with pytest.raises(InvalidInputError, match="outputs"):
        merge(tmp_path / "peft", base)
    assert not (tmp_path / "merged").exists()


def test_virtual_tokens_are_refused(base: Path, tmp_path: Path) -> None:
    save_with_peft(base, peft.PrefixTuningConfig(num_virtual_tokens=3), tmp_path / "peft")
    with pytest.raises(InvalidInputError, match="method"):
        merge(tmp_path / "peft", base)
