"""Errors from the model hub are reported with a remedy."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import huggingface_hub
import pytest
from huggingface_hub.errors import GatedRepoError, RepositoryNotFoundError

from tier_local.common.errors import InvalidInputError
from tier_local.learning.models import model_cache

RESPONSE = SimpleNamespace(status_code=401, headers={}, request=None)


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
