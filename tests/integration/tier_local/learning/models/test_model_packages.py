"""Models shipped in Python packages, as a folder or as a quantised file in chunks."""

from collections.abc import Mapping
from pathlib import Path

import gguf
import pytest
import torch
from tokenizers import pre_tokenizers
from transformers import AutoConfig, AutoModelForCausalLM, PreTrainedModel

from contracts.task.base_model import PackageSource
from deploy.demo import random_llama
from tests.integration.tier_local.learning.training.test_architectures import TINY
from tier_local.learning.models import model_cache
from tier_local.learning.models.language_model import load_model
from tier_local.learning.models.model_files import compute_model_digest
from tier_local.learning.models.tokenizer import load_tokenizer

NAME = "tiny-model"
SOURCE = PackageSource(kind="package", name=NAME)
ALPHABET = sorted(pre_tokenizers.ByteLevel.alphabet())
VOCABULARY = [*ALPHABET, "he", "<|end|>"]


def install(site: Path, name: str, files: Mapping[str, bytes], requires: str = "") -> None:
    """Create the files that pip would install for a package in the folder ``site``."""
    about = site / f"{name.replace('-', '_')}-1.0.dist-info"
    for file, data in files.items():
        (site / file).parent.mkdir(parents=True, exist_ok=True)
        (site / file).write_bytes(data)
    about.mkdir()
    needs = f"Requires-Dist: {requires}\n" if requires else ""
    (about / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\nVersion: 1.0\n{needs}")
    (about / "RECORD").write_text("".join(f"{file},,\n" for file in files))


def quantised(file: Path) -> PreTrainedModel:
    """Write a tiny random Qwen 2 in 8 bits and return the unquantised model."""
    torch.manual_seed(1)
    config = AutoConfig.for_model("qwen2", **(TINY | {"vocab_size": len(VOCABULARY)}))
    model = AutoModelForCausalLM.from_config(config).eval()
    writer = gguf.GGUFWriter(file, "qwen2")
    writer.add_context_length(config.max_position_embeddings)
    writer.add_embedding_length(config.hidden_size)
    writer.add_feed_forward_length(config.intermediate_size)
    writer.add_block_count(config.num_hidden_layers)
    writer.add_head_count(config.num_attention_heads)
    writer.add_head_count_kv(config.num_key_value_heads)
    writer.add_layer_norm_rms_eps(config.rms_norm_eps)
    writer.add_rope_freq_base(10_000.0)
    writer.add_tokenizer_model("gpt2")
    writer.add_token_list(VOCABULARY)
    writer.add_token_types([gguf.TokenType.NORMAL] * (len(VOCABULARY) - 1) + [gguf.TokenType.CONTROL])
    writer.add_token_merges(["h e"])
    writer.add_eos_token_id(len(VOCABULARY) - 1)
    names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.QWEN2, config.num_hidden_layers)
    for name, parameter in model.named_parameters():
        form = gguf.GGMLQuantizationType.Q8_0 if parameter.dim() > 1 else gguf.GGMLQuantizationType.F32
        data = gguf.quants.quantize(parameter.detach().numpy(), form)
        writer.add_tensor(names.get_name(name, (".weight", ".bias")), data, raw_dtype=form)
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()
    return model


def test_quantised_file_split_across_two_packages(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    model = quantised(tmp_path / "whole.gguf")
    data = (tmp_path / "whole.gguf").read_bytes()
    site, half = tmp_path / "site", len(data) // 2
    install(site, NAME, {"one/model.gguf.part1": data[:half]}, requires=f"{NAME}-part2 (==1.0)")
    install(site, f"{NAME}-part2", {"two/model.gguf.part2": data[half:], "two/LICENSE": b"Free."})
    monkeypatch.syspath_prepend(site)
    folder = model_cache.model_path(model_cache.add(SOURCE, tmp_path / "cache"), tmp_path / "cache")
    assert (folder / "LICENSE").read_bytes() == b"Free."
    tokens = load_tokenizer(folder)("here", return_tensors="pt").input_ids
    assert tokens[0].tolist() == [VOCABULARY.index(token) for token in ("he", "r", "e")]
    with torch.no_grad():
        read = load_model(folder, "float32", torch.device("cpu"))(tokens).logits
        torch.testing.assert_close(read, model(tokens).logits, atol=5e-3, rtol=0)


def test_model_folder_in_a_package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    random_llama.write(tmp_path / "made")
    files = {f"tiny/model/{file.name}": file.read_bytes() for file in (tmp_path / "made").iterdir()}
    install(tmp_path / "site", NAME, files)
    monkeypatch.syspath_prepend(tmp_path / "site")
    assert model_cache.add(SOURCE, tmp_path / "cache") == compute_model_digest(tmp_path / "made")
