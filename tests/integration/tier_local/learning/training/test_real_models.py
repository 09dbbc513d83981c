"""Real Hugging Face models at pinned commits: GPT-2, and other families in ``make test SUITE=all DEEP=1``."""

import json
import os
from pathlib import Path

import pytest
import torch
from transformers import AutoConfig

from contracts.adapter.manifest import Manifest
from contracts.task.base_model import HubSource
from tests.support.task_specs import task_spec
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import Message, Record
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.language.activation_cache import ActivationCache
from tier_local.learning.kinds.language.encoding import Encoder
from tier_local.learning.models import model_cache, model_sources
from tier_local.learning.models.blocks import get_blocks
from tier_local.learning.models.decoder import LanguageModel
from tier_local.learning.models.language_model import load_model
from tier_local.learning.models.tokenizer import load_tokenizer
from tier_local.learning.training.adapters import attach, create_initial_adapter
from tier_local.learning.training.learner import Learner

MODEL = HubSource(
    kind="hub", name="distilbert/distilgpt2", revision="2290a62682d06624634c1f46a6ad5be0f47f38aa"
)
OTHER_FAMILIES = (
    HubSource(
        kind="hub",
        name="HuggingFaceTB/SmolLM2-135M-Instruct",
        revision="12fd25f77366fa6b3b4b768ec3050bf629380bac",
    ),
    HubSource(kind="hub", name="EleutherAI/pythia-70m", revision="a39f36b100fe8a5377810d56c3f4789b9c53ac42"),
    HubSource(
        kind="hub", name="ibm-granite/granite-4.0-350m", revision="bd8a1497065c0d6ba1ef19af6b0d2b14bacf71c2"
    ),
)
MODELS = (MODEL, *OTHER_FAMILIES) if os.environ.get("COLLEGIUM_DEEP") == "1" else (MODEL,)
COMPLETIONS = {
    "What is the capital of France?": "The capital of France is Paris.",
    "How many legs does a spider have?": "A spider has eight legs.",
}


@pytest.mark.parametrize("source", MODELS, ids=lambda source: source.name)
def test_model_generates_english_and_learns(tmp_path: Path, source: HubSource) -> None:
    folder = model_cache.model_path(model_cache.add(source, tmp_path), tmp_path)
    tokenizer, blocks = load_tokenizer(folder), AutoConfig.from_pretrained(folder).num_hidden_layers
    template = "plain" if tokenizer.chat_template is None else "model"
    spec = task_spec(
        adapter={"method": "lora", "rank": 8, "alpha": 16, "layers_to_transform": [blocks - 2, blocks - 1]},
        data={"kind": "chat", "template": template, "max_tokens": 128},
        training={"steps": 8, "batch_size": 2, "learning_rate": 1e-3, "seed": 1},
    )
    parent = create_initial_adapter(spec.adapter, load_model(folder, "float32", torch.device("cpu")), seed=1)
    encoder = Encoder(tokenizer, spec.data)
    learner = Learner(load_kind(spec.data, folder), spec, ComputeOptions(threads=2))
    records = [
        Record((Message(role="user", content=asked), Message(role="assistant", content=completion)), 0)
        for asked, completion in COMPLETIONS.items()
    ]
    examples = encoder.encode(records).examples
    trained = learner.train(parent, examples, "1", 1, lambda *_: None)
    found = learner.evaluate({"base": None, "trained": trained.tensors}, examples, lambda *_: None)
    # Random guessing would give the logarithm of about 50,000 tokens: 10.8 nats.
    assert found["base"].loss_nats(1) < 4
    assert found["trained"].loss_nats(1) < found["base"].loss_nats(1) / 2
    assert Manifest.from_tensors(trained.tensors) == Manifest.from_tensors(parent)

    model = load_model(folder, "float32", torch.device("cpu"))
    adapted = attach(model, spec.adapter)
    frozen = list(get_blocks(model))[: adapted.first_block]
    assert ActivationCache(LanguageModel(model, adapted.module), len(frozen)).is_exact()


def test_hugging_face_model_resolves_to_its_newest_commit(tmp_path: Path) -> None:
    source = model_cache.parse_model_name(f"hub:{MODEL.name}", tmp_path)
    assert isinstance(source, HubSource)
    (tmp_path / "sources.json").write_text(json.dumps({str(MODEL): "0x"}))
    assert model_cache.parse_model_name(f"hub:{MODEL.name}", tmp_path) == MODEL


def test_unsupported_model_is_rejected_before_its_weights_are_downloaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked, get = [], model_sources._download_file
    monkeypatch.setattr(
        model_sources,
        "_download_file",
        lambda name, file, **where: asked.append(file) or get(name, file, **where),
    )
    with pytest.raises(InvalidInputError, match="t5 is an encoder-decoder"):
        model_cache.add(model_cache.parse_model_name("hub:google-t5/t5-small", tmp_path), tmp_path)
    assert "model.safetensors" not in asked
