"""Exports of every method match the trained model when loaded by PEFT and transformers alone."""

import re
from pathlib import Path
from typing import Any

import numpy as np
import peft
import pytest
import torch
from transformers import AutoConfig, AutoModelForCausalLM, AutoModelForImageTextToText

from contracts.adapter.manifest import Manifest
from contracts.task.adapter import Adapter, FullFineTuning, Ia3, Lora, PrefixTuning, PromptTuning, PTuning
from contracts.task.base_model import BaseModelSpec, FolderSource
from contracts.task.data import ChatData
from deploy.demo import random_llama
from tests.integration.tier_local.training.test_architectures import TINY
from tests.support.chat_tokenizer import make_tokenizer
from tests.support.task_specs import changed, task_spec
from tier_global.cli.hub_link import export_for_peft
from tier_local.errors import InvalidInputError
from tier_local.kinds.base import ExportOptions
from tier_local.kinds.language.export import export_model
from tier_local.models import model_cache
from tier_local.models.language_model import load_model, load_model_as_stored
from tier_local.models.model_size import count_parameters
from tier_local.training import adapters

TOKENS_BT = torch.tensor([[5, 6, 7, 8]])
DATA = ChatData(kind="chat", template="plain", max_tokens=64)
WEIGHTS: list[Adapter] = [
    Lora(method="lora", rank=4, alpha=8),
    Lora(method="dora", rank=4, alpha=8),
    Lora(method="lora", rank=4, alpha=8, trainable_token_indices=(7, 5)),
    Lora(method="lora", rank=4, alpha=8, trainable_token_indices="all"),
    Ia3(method="ia3"),
]
BEFORE_RECORDS: list[Adapter] = [
    PromptTuning(method="prompt_tuning", num_virtual_tokens=4),
    PTuning(method="p_tuning", num_virtual_tokens=4, encoder_hidden_size=16),
    PrefixTuning(method="prefix_tuning", num_virtual_tokens=4),
]
FULL = FullFineTuning(method="full")


@pytest.fixture(scope="module")
def model(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("model")
    random_llama.write(folder)
    (folder / "LICENSE.md").write_text("Only for research.")
    return folder


class Trained:
    """A task with a non-trivial adapter, and the model's output with that adapter."""

    def __init__(self, method: Adapter, model: Path) -> None:
        begin = adapters.create_initial_adapter(method, load_model_as_stored(model), seed=1)
        random = np.random.RandomState(2)
        self.tensors = {
            name: (value + random.normal(0, 0.02, value.shape)).astype(np.float32)
            for name, value in begin.items()
        }
        source = FolderSource(kind="folder", name="random-llama")
        base_model = BaseModelSpec(source=source, digest=task_spec().base_model.digest)
        parts = {"adapter": method, "data": DATA, "base_model": base_model}
        written = {name: part.model_dump(mode="json", exclude_unset=True) for name, part in parts.items()}
        self.spec = task_spec(Manifest.from_tensors(self.tensors), **written)
        attached = adapters.attach(load_model_as_stored(model), method)
        attached.load(self.tensors)
        self.logits = logits(attached.module)


def logits(model: torch.nn.Module) -> torch.Tensor:
    with torch.inference_mode():
        found: torch.Tensor = model(input_ids=TOKENS_BT).logits
        return found


@pytest.mark.parametrize("method", [*WEIGHTS, *BEFORE_RECORDS], ids=lambda method: method.method)
def test_exported_adapter_matches_the_trained_model(method: Adapter, model: Path, tmp_path: Path) -> None:
    trained = Trained(method, model)
    export_model(trained.spec, trained.tensors, model, ExportOptions(str(model)), tmp_path)
    loaded = peft.AutoPeftModelForCausalLM.from_pretrained(tmp_path)
    torch.testing.assert_close(logits(loaded), trained.logits)
    assert (tmp_path / "LICENSE.md").read_text() == "Only for research."


@pytest.mark.parametrize("method", [*WEIGHTS, *BEFORE_RECORDS], ids=lambda method: method.method)
def test_nodes_export_without_torch_matches_the_trained_model(
    method: Adapter, model: Path, tmp_path: Path
) -> None:
    trained = Trained(method, model)
    (file := tmp_path / "adapter.safetensors").write_bytes(trained.spec.manifest.encode(trained.tensors))
    export_for_peft(trained.spec, file)
    loaded = peft.PeftModel.from_pretrained(AutoModelForCausalLM.from_pretrained(model), tmp_path)
    torch.testing.assert_close(logits(loaded), trained.logits)


@pytest.mark.parametrize("method", [*WEIGHTS, FULL], ids=lambda method: method.method)
def test_merged_export_matches_the_trained_model(method: Adapter, model: Path, tmp_path: Path) -> None:
    trained = Trained(method, model)
    export_model(trained.spec, trained.tensors, model, ExportOptions(), tmp_path)
    loaded = AutoModelForCausalLM.from_pretrained(tmp_path)
    torch.testing.assert_close(logits(loaded), trained.logits, atol=1e-4, rtol=1e-4)
    assert (tmp_path / "LICENSE.md").read_text() == "Only for research."


@pytest.mark.parametrize("architecture", ["llama", "gpt2"])
@pytest.mark.parametrize("is_published_in_4_bits", [False, True])
def test_merge_into_a_4_bit_base_matches_the_trained_model(
    architecture: str, is_published_in_4_bits: bool, tmp_path: Path
) -> None:
    base, cpu = tmp_path / "base", torch.device("cpu")
    sizes = {"hidden_size": 64, "intermediate_size": 128, "num_hidden_layers": 2, "num_attention_heads": 2}
    config = AutoConfig.for_model(architecture, vocab_size=300, bos_token_id=1, eos_token_id=2, **sizes)
    torch.manual_seed(1)
    AutoModelForCausalLM.from_config(config).save_pretrained(base)
    trained, quantized = Trained(WEIGHTS[0], base), load_model(base, "nf4", cpu)
    spec = trained.spec
    if is_published_in_4_bits:
        base = tmp_path / "quantized"
        quantized.save_pretrained(base)
    else:
        spec = changed(spec, base_model=spec.base_model.model_dump(mode="json") | {"precision": "nf4"})
    make_tokenizer().save_pretrained(base)
    assert count_parameters(base) == quantized.num_parameters()
    plain = logits(quantized)
    attached = adapters.attach(quantized, spec.adapter)
    attached.load(trained.tensors)
    expected = logits(attached.module)

    export_model(spec, trained.tensors, base, ExportOptions(), tmp_path / "merged")

    merged = AutoModelForCausalLM.from_pretrained(tmp_path / "merged")
    assert not hasattr(merged.config, "quantization_config")
    assert (logits(merged) - expected).norm() < 0.1 * (plain - expected).norm()


def test_vision_language_model_is_accepted_and_loads_as_its_card_says(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = TINY | {"vocab_size": 300, "model_type": "mistral", "head_dim": 8, "max_position_embeddings": 128}
    vision = {"hidden_size": 32, "intermediate_size": 64, "num_hidden_layers": 4, "num_attention_heads": 4}
    config = AutoConfig.for_model("mistral3", text_config=text, vision_config=vision)
    base, adapter, merged = tmp_path / "base", tmp_path / "adapter", tmp_path / "merged"
    torch.manual_seed(1)
    AutoModelForImageTextToText.from_config(config).save_pretrained(base)
    make_tokenizer().save_pretrained(base)
    model_cache.resolve_source(str(base), tmp_path / "cache")
    trained = Trained(WEIGHTS[0], base)
    assert all(".language_model." in name for name in trained.tensors)
    adapter.mkdir()
    export_model(trained.spec, trained.tensors, base, ExportOptions(str(base)), adapter)
    export_model(trained.spec, trained.tensors, base, ExportOptions(), merged)
    for folder in (adapter, merged):
        monkeypatch.chdir(folder)
        (code,) = re.findall(r"```python\n(.*?)```", (folder / "README.md").read_text(), flags=re.DOTALL)
        names: dict[str, Any] = {}
        exec(code, names)
        torch.testing.assert_close(logits(names["model"]), trained.logits, atol=1e-4, rtol=1e-4)


def test_unsupported_export_error_names_the_alternative(model: Path, tmp_path: Path) -> None:
    full = Trained(FULL, model)
    with pytest.raises(InvalidInputError, match="use --merged"):
        export_model(full.spec, full.tensors, model, ExportOptions("x"), tmp_path)
    prompt = Trained(BEFORE_RECORDS[0], model)
    with pytest.raises(InvalidInputError, match="omit --merged"):
        export_model(prompt.spec, prompt.tensors, model, ExportOptions(), tmp_path)
