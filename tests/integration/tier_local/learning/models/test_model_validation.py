"""Models that cannot be trained, or would learn nothing, are rejected when they enter the cache."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file, save_file
from transformers import AutoConfig, AutoModelForCausalLM

from contracts.task.base_model import FolderSource
from deploy.demo import random_llama
from tests.integration.tier_local.learning.training.test_architectures import GPT, TINY
from tests.support.chat_tokenizer import make_tokenizer
from tests.support.local_world import draft
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import Message, Record
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.language.encoding import Encoder
from tier_local.learning.models import model_cache
from tier_local.learning.models.tokenizer import load_tokenizer
from tier_local.learning.tasks.task import Task
from tier_local.learning.training.learner import Learner

SOURCE = FolderSource(kind="folder", name="random-llama")


def write(folder: Path, family: str, **options: object) -> None:
    """Write a tiny random model of a family, with a byte-level tokenizer."""
    torch.manual_seed(1)
    config = AutoConfig.for_model(family, **(TINY | {"vocab_size": 300} | options))
    AutoModelForCausalLM.from_config(config).save_pretrained(folder)
    make_tokenizer().save_pretrained(folder)


def truncate_weights(folder: Path) -> None:
    with (folder / "model.safetensors").open("r+b") as file:
        file.truncate(100_000)


def with_lfs_pointer(folder: Path) -> None:
    (folder / "model.safetensors").write_text("version https://git-lfs.github.com/spec/v1\nsize 1\n")


def with_wrong_size(folder: Path) -> None:
    config = json.loads((folder / "config.json").read_text())
    (folder / "config.json").write_text(json.dumps(config | {"intermediate_size": 96}))


def quantised(folder: Path) -> None:
    config = json.loads((folder / "config.json").read_text())
    (folder / "config.json").write_text(json.dumps(config | {"quantization_config": {"quant_method": "fp8"}}))


def as_adapter(folder: Path) -> None:
    (folder / "config.json").rename(folder / "adapter_config.json")


def with_another_tokenizer(folder: Path) -> None:
    tokenizer = make_tokenizer()
    tokenizer.add_tokens([f"word{number}" for number in range(9)])
    tokenizer.save_pretrained(folder)


def with_nan_weights(folder: Path) -> None:
    tensors = load_file(folder / "model.safetensors")
    save_file(
        {name: tensor * torch.nan for name, tensor in tensors.items()},
        folder / "model.safetensors",
        metadata={"format": "pt"},
    )


def with_half_a_template(folder: Path) -> None:
    tokenizer = make_tokenizer("{% for message in messages %}")
    tokenizer.save_pretrained(folder)


@pytest.mark.parametrize(
    ("spoil", "reason"),
    [
        (truncate_weights, "transformers cannot use"),
        (with_lfs_pointer, "git lfs pull"),
        (with_wrong_size, "the shape of"),
        (as_adapter, "collegium merge"),
        (quantised, "fp8.*bfloat16"),
        (with_another_tokenizer, r"token id \d+.*embeddings"),
        (with_nan_weights, "NaN"),
        (with_half_a_template, "template is invalid"),
    ],
)
def test_corrupt_model_is_rejected(tmp_path: Path, spoil: Callable[[Path], None], reason: str) -> None:
    random_llama.write(tmp_path / "made")
    spoil(tmp_path / "made")
    with pytest.raises(InvalidInputError, match=reason):
        model_cache.add(SOURCE, tmp_path / "cache", tmp_path / "made")
    assert model_cache.read_known_sources(tmp_path / "cache") == {}


def test_non_causal_model_is_rejected(tmp_path: Path) -> None:
    write(tmp_path / "made", "bert-generation")
    with pytest.raises(InvalidInputError, match=r"later tokens"):
        model_cache.add(SOURCE, tmp_path / "cache", tmp_path / "made")


@pytest.mark.parametrize("family", ["whisper", "bart", "t5"])
def test_encoder_decoder_is_rejected_by_its_config(family: str, tmp_path: Path) -> None:
    random_llama.write(tmp_path / "made")
    AutoConfig.for_model(family).save_pretrained(tmp_path / "made")
    with pytest.raises(InvalidInputError, match=f"{family} is an encoder-decoder"):
        model_cache.add(SOURCE, tmp_path / "cache", tmp_path / "made")


def test_encoder_is_cached_but_cannot_serve_as_a_causal_language_model(tmp_path: Path) -> None:
    write(tmp_path / "made", "bert")
    model_cache.add(SOURCE, tmp_path / "cache", tmp_path / "made")
    (tmp_path / "draft.json").write_text(json.dumps(draft()))
    with pytest.raises(InvalidInputError, match="--kind"):
        Task.load(tmp_path / "draft.json", tmp_path / "cache").build(tmp_path)


def test_model_name_cannot_be_reused_for_another_model(tmp_path: Path) -> None:
    for number in (1, 2):
        folder = tmp_path / str(number) / "my model"
        random_llama.write(folder)
        (folder / "generation_config.json").write_text(json.dumps({"max_new_tokens": number}))
    source = model_cache.resolve_source(str(tmp_path / "1" / "my model"), tmp_path / "cache")
    assert str(source) == "folder:my-model"
    assert model_cache.resolve_source(str(tmp_path / "1" / "my model"), tmp_path / "cache") == source
    with pytest.raises(InvalidInputError, match="folder:my-model already names"):
        model_cache.resolve_source(str(tmp_path / "2" / "my model"), tmp_path / "cache")


def test_model_with_dropout_trains_deterministically(tmp_path: Path) -> None:
    write(tmp_path / "made", "gpt2", **GPT, resid_pdrop=0.5)
    model_cache.add(SOURCE, tmp_path / "cache", tmp_path / "made")
    chat = {"kind": "chat", "template": "plain", "max_tokens": 64}
    steps = {"steps": 2, "batch_size": 2, "learning_rate": 0.01, "seed": 1}
    record = Record((Message(role="user", content="Why?"), Message(role="assistant", content="So.")), 0)
    trained_files = []
    for gradient_checkpointing in (False, True):
        fields = draft(
            adapter={"method": "lora", "rank": 2, "alpha": 4},
            data=chat,
            training=steps | {"gradient_checkpointing": gradient_checkpointing},
        )
        (tmp_path / "draft.json").write_text(json.dumps(fields))
        spec = Task.load(tmp_path / "draft.json", tmp_path / "cache").build(tmp_path / "task").spec
        folder = model_cache.model_path(spec.base_model.digest, tmp_path / "cache")
        encoder = Encoder(load_tokenizer(folder), spec.data)
        first = spec.manifest.decode((tmp_path / "task" / "adapter.safetensors").read_bytes())
        examples = encoder.encode([record]).examples
        trained = Learner(load_kind(spec.data, folder), spec, ComputeOptions(threads=1)).train(
            first, examples, "1", 1, lambda *_: None
        )
        trained_files.append(spec.manifest.encode(trained.tensors))
    assert trained_files[0] == trained_files[1]

    (tmp_path / "draft.json").write_text(json.dumps(fields | {"data": chat | {"max_tokens": 65}}))
    with pytest.raises(InvalidInputError, match=r"max_tokens.*context\D*64\b"):
        Task.load(tmp_path / "draft.json", tmp_path / "cache").build(tmp_path / "task")
