"""Files with foreign encodings or line endings are either read or rejected with a clear message."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from collegium.common.chain.key_file import read_key
from collegium.common.cli.output import CommandError
from collegium.common.system.files import PrivateFileError, read_private
from collegium.common.system.settings_file import render_toml
from contracts.errors import ProtocolError
from deploy.demo import random_llama
from orchestrator.cli.inputs import read_json_object
from tests.support.paths import REPOSITORY
from tests.unit.tier_global.node.test_node_files import CONFIG
from tier_global.errors import SetupError
from tier_global.node.config import NodeConfig
from tier_local.common.errors import InnerRoundError, InvalidInputError, PolicyRefusalError
from tier_local.common.network import Network
from tier_local.learning.models import model_cache
from tier_local.learning.models.model_files import compute_model_digest
from tier_local.learning.tasks.task import Task
from tier_local.nvflare.provisioning.hospital import HospitalSettings, render_settings
from tier_local.site.policy.defaults import build_default_policy
from tier_local.site.policy.schema import read_policy

HOSPITAL = {
    "name": "nord",
    "network": "aurora",
    "ca_fingerprint": "00" * 32,
    "data_folder": 'Befunde "Süd"\\',
}
NETWORK = {"name": "Süd", "environment": "production", "admin_kit": "kit", "sites": [{"name": "nord"}]}
NODE = render_toml(NodeConfig, CONFIG) + "[network]\n" + render_toml(Network, NETWORK)
DRAFT = REPOSITORY / "deploy/demo/tiny_task.json"
FILES: dict[str, tuple[str, Callable[[Path], object]]] = {
    "node.toml": (NODE, NodeConfig.load),
    "network.toml": (NODE, Network.read),
    "hospital.toml": (render_settings(HOSPITAL), HospitalSettings.read),
    "policy.json": (
        json.dumps(build_default_policy("nord") | {"min_records": 7}, indent=2, ensure_ascii=False),
        read_policy,
    ),
    "draft.json": (DRAFT.read_text(), lambda file: Task.load(file).spec),
    "terms.json": ('{\n"rounds": 3\n}\n', read_json_object),
    "token": ("collegium_secret\n", read_private),
    "key": ("0x" + "5a" * 32 + "\n", read_key),
}
REFUSALS = (InnerRoundError, SetupError, CommandError, PrivateFileError, ProtocolError, ValueError)


@pytest.mark.parametrize("name", FILES)
@pytest.mark.parametrize(
    ("encoding", "newline"), [("utf-8-sig", "\r\n"), ("utf-16", "\r\n"), ("utf-8", "\r")]
)
def test_byte_order_marks_and_line_endings_are_ignored(
    tmp_path: Path, name: str, encoding: str, newline: str
) -> None:
    (text, read), file = FILES[name], tmp_path / name
    file.touch(mode=0o600)
    file.write_text(text, "utf-8")
    plain = read(file)
    file.write_text(text, encoding, newline=newline)
    assert read(file) == plain


@pytest.mark.parametrize("name", FILES)
def test_another_encoding_is_refused_with_the_remedy(tmp_path: Path, name: str) -> None:
    (text, read), file = FILES[name], tmp_path / name
    file.touch(mode=0o600)
    file.write_text(text + "ü", "cp1252")
    with pytest.raises(REFUSALS) as refusal:
        read(file)
    fragment = refusal.value.detail if isinstance(refusal.value, PolicyRefusalError) else str(refusal.value)
    assert str(file) in fragment
    assert "as UTF-8" in fragment


def test_a_wrong_line_of_the_settings_is_reported(tmp_path: Path) -> None:
    file = tmp_path / "hospital.toml"
    for line, fragment in (
        ("threads = four", r"line \d+"),
        ("thread = 4", "thread: Extra"),
        ("threads = 0", "threads"),
    ):
        file.write_text(f"{render_settings(HOSPITAL)}{line}\n")
        with pytest.raises(InvalidInputError, match=fragment):
            HospitalSettings.read(file)


def test_read_only_model_cache_serves_cached_models(tmp_path: Path) -> None:
    # File modes do not stop root, so make the lock file unwritable by making it a folder.
    (tmp_path / ".lock").mkdir()
    random_llama.write(tmp_path / "model")
    digest = compute_model_digest(tmp_path / "model")
    (tmp_path / "model").rename(model_cache.model_path(digest, tmp_path))
    there, missing = (f"hub:some/{name}@{'0' * 40}" for name in ("model", "other"))
    (tmp_path / "sources.json").write_text(json.dumps({there: digest}))

    assert model_cache.add(model_cache.parse_model_name(there, tmp_path), tmp_path) == digest
    with pytest.raises(InvalidInputError, match=r"model cache.*write access"):
        model_cache.add(model_cache.parse_model_name(missing, tmp_path), tmp_path)
