"""A base model's digest covers everything that a loader can find in its folder, or be pointed to."""

import json
import os
from pathlib import Path

import pytest

from contracts.task.base_model import BaseModelSpec, FolderSource
from tier_local.common.errors import InvalidInputError
from tier_local.learning.models import model_cache

SOURCE = FolderSource(kind="folder", name="made")


@pytest.fixture
def source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the files of a sharded model; nothing here loads it."""
    monkeypatch.setattr(model_cache, "require_usable", lambda _folder: None)
    folder = tmp_path / "made"
    folder.mkdir()
    for name in ("config.json", "tokenizer.json", "tokenizer_config.json"):
        (folder / name).write_text("{}")
    (folder / "model.safetensors.index.json").write_text('{"weight_map": {"w": "one.safetensors"}}')
    (folder / "one.safetensors").write_bytes(b"weights")
    return folder


def add(source: Path, cache: str = "cache") -> tuple[BaseModelSpec, Path]:
    digest = model_cache.add(SOURCE, source.with_name(cache), source)
    return BaseModelSpec(source=SOURCE, digest=digest), model_cache.model_path(
        digest, source.with_name(cache)
    )


@pytest.mark.parametrize(
    "name",
    [
        "model.safetensors",
        "adapter_config.json",
        "additional_chat_templates/default.jinja",
        "custom_generate/generate.py",
        "chat_template.jinja",
        "tekken.json",
        "LICENSE.safetensors",
        ".partial-tokenizer.json",
    ],
)
def test_nothing_can_be_added_to_a_cached_model(source: Path, name: str) -> None:
    wanted, folder = add(source)
    (folder / name).parent.mkdir(exist_ok=True)
    (folder / name).write_text("{}")
    with pytest.raises(InvalidInputError):
        model_cache.find(wanted, folder.parent)
    # Drafts identify a model by its source.
    with pytest.raises(InvalidInputError):
        model_cache.add(SOURCE, folder.parent)
    with pytest.raises(InvalidInputError):
        model_cache.add(FolderSource(kind="folder", name="again"), folder.parent, source)


def test_other_files_of_the_source_stay_out_of_the_cache(source: Path) -> None:
    before, _ = add(source, "first")
    (source / "additional_chat_templates").mkdir()
    for name in ("README.md", "adapter_config.json", "additional_chat_templates/default.jinja"):
        (source / name).write_text("{}")
    after, folder = add(source, "second")
    assert after == before
    assert not (folder / "adapter_config.json").exists()


def test_file_named_like_a_licence_is_in_the_digest(source: Path) -> None:
    (source / "LICENSE.safetensors").write_bytes(b"one")
    before, _ = add(source, "first")
    (source / "LICENSE.safetensors").write_bytes(b"two")
    assert add(source, "second")[0] != before


@pytest.mark.parametrize(
    ("name", "settings"),
    [
        ("config.json", {"transformers_weights": "LICENSE.safetensors"}),
        ("config.json", {"text_config": {"transformers_weights": ".checked.json"}}),
        ("config.json", {"configuration_files": ["config.4.0.0.json"]}),
        ("config.json", {"attn_implementation": "somebody/kernel"}),
        ("tokenizer_config.json", {"fast_tokenizer_files": ["../other/tokenizer.4.0.0.json"]}),
        ("tokenizer_config.json", {"gguf_file": "../other.gguf"}),
        ("tokenizer_config.json", {"vocab": "/srv/vocab.json"}),
        ("tokenizer_config.json", {"init_inputs": ["/srv/vocab.json"]}),
        ("special_tokens_map.json", {"tokenizer_file": "/srv/tokenizer.json"}),
    ],
)
def test_a_setting_that_names_another_file_is_refused(
    source: Path, name: str, settings: dict[str, object]
) -> None:
    (source / name).write_text(json.dumps(settings))
    with pytest.raises(InvalidInputError):
        add(source)


def test_stale_paths_that_transformers_replaces_are_accepted(source: Path) -> None:
    stale = {"tokenizer_file": "/old/tokenizer.json", "vocab_file": "/old/vocab.json", "init_inputs": []}
    (source / "tokenizer_config.json").write_text(json.dumps(stale))
    wanted, folder = add(source)
    assert model_cache.find(wanted, folder.parent) == folder


def test_a_replaced_file_is_noticed_although_its_size_and_time_are_the_same(source: Path) -> None:
    wanted, folder = add(source)
    status = (folder / "one.safetensors").stat()
    (other := source / "other").write_bytes(b"WEIGHTS")
    os.utime(other, ns=(status.st_atime_ns, status.st_mtime_ns))
    other.replace(folder / "one.safetensors")
    with pytest.raises(InvalidInputError):
        model_cache.find(wanted, folder.parent)
