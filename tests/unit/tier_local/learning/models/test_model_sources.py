"""Models from the Hugging Face Hub and its cache, and errors with a remedy."""

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import huggingface_hub
import pytest
from huggingface_hub.errors import GatedRepoError, RepositoryNotFoundError
from huggingface_hub.utils._shared_blobs import publish_blob_to_shared_store

from contracts.digests import file_digest
from deploy.demo import random_llama
from tier_local.common.errors import InvalidInputError
from tier_local.learning.models import model_cache, model_sources
from tier_local.learning.models.model_files import copy_model

RESPONSE = SimpleNamespace(status_code=401, headers={}, request=None)
NAME, COMMIT = "maker/model", "ab" * 20


@pytest.mark.parametrize(
    ("kind", "expected"), [(GatedRepoError, "accept its terms"), (RepositoryNotFoundError, "no such model")]
)
def test_gated_model_error_gives_a_remedy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: Any, expected: str
) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise kind("401 Client Error.\n\nCannot access it.", response=RESPONSE)

    monkeypatch.setattr(huggingface_hub, "hf_hub_download", refuse)
    with pytest.raises(InvalidInputError, match=f"{expected}.*hf auth login"):
        model_cache.parse_model_name("hub:maker/model", tmp_path)


@pytest.fixture
def snapshot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A model in an offline Hugging Face cache, with its weights among the shared blobs."""
    repository = tmp_path / "hub" / "models--maker--model"
    random_llama.write(folder := repository / "snapshots" / COMMIT)
    (folder / "LICENSE").write_text("Only for research.")
    for name in ("blobs", "refs", "trees"):
        (repository / name).mkdir()
    (repository / "refs" / "main").write_text(COMMIT)
    for file in list(folder.iterdir()):
        digest, size = file_digest(file).removeprefix("0x"), file.stat().st_size
        file.symlink_to(blob := file.rename(repository / "blobs" / digest))
        if file.suffix == ".safetensors":
            assert publish_blob_to_shared_store(
                blob_path=str(blob), xet_hash=digest, cache_dir=repository.parent, expected_size=size
            )
    monkeypatch.setattr(huggingface_hub.constants, "HF_HUB_CACHE", str(repository.parent))
    monkeypatch.setattr(huggingface_hub.constants, "HF_HUB_OFFLINE", True)
    monkeypatch.setattr(model_cache, "require_usable", lambda _: None)
    return folder


def list_commit(snapshot: Path) -> None:
    """Note the commit's files in the cache, as `hf download` does."""
    files = {file.name: {"size": 1, "blob_id": "0"} for file in snapshot.iterdir()}
    tree = snapshot.parents[1] / "trees" / f"{COMMIT}.json"
    tree.write_text(json.dumps({"format_version": 1, "files": files}))


@pytest.mark.parametrize("name", [NAME, f"hub:{NAME}@{COMMIT}"])
def test_a_complete_snapshot_is_the_hubs_model_offline(name: str, snapshot: Path, tmp_path: Path) -> None:
    list_commit(snapshot)
    source, folder = model_cache.fetch_for_draft(name, tmp_path / "cache")
    assert str(source) == f"hub:{NAME}@{COMMIT}"
    assert folder.name == model_cache.fetch_for_draft(str(snapshot), tmp_path / "other")[1].name
    assert (snapshot / "model.safetensors").is_file()


@pytest.mark.parametrize("is_listed", [False, True])
def test_a_partial_snapshot_is_a_folder_until_the_hub_completes_it(
    is_listed: bool, snapshot: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if is_listed:
        list_commit(snapshot)
    (snapshot / "LICENSE").unlink()
    source, partial = model_cache.fetch_for_draft(NAME, tmp_path / "cache")
    assert source.kind == "folder"

    def download(_: str, file: str, *, local_dir: Path, **__: object) -> object:
        assert not (snapshot / file).exists()
        return (local_dir / file).write_text("Only for research.") if file == "LICENSE" else None

    monkeypatch.setattr(model_sources, "_download_file", download)
    source, whole = model_cache.fetch_for_draft(f"hub:{NAME}@{COMMIT}", tmp_path / "cache")
    assert (source.kind, (whole / "LICENSE").exists(), (partial / "LICENSE").exists()) == ("hub", True, False)


@pytest.mark.parametrize("name", [NAME, "maker/other"])
def test_a_model_without_cached_weights_is_refused_offline(name: str, snapshot: Path, tmp_path: Path) -> None:
    (snapshot / "model.safetensors").unlink()
    with pytest.raises(InvalidInputError, match=f"hf download {name}"):
        model_cache.fetch_for_draft(name, tmp_path / "cache")


def test_a_snapshot_cannot_link_to_other_files_of_the_cache(snapshot: Path, tmp_path: Path) -> None:
    (other := tmp_path / "hub" / "notes.txt").write_text("A note.")
    (snapshot / "vocab.txt").symlink_to(other)
    with pytest.raises(InvalidInputError, match="symlink"):
        copy_model(snapshot, tmp_path)
