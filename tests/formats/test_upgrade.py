"""This release upgrades the saved node and hospital of every release, and a hub with its own contracts."""

import json
import os
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from collegium.common.system.settings_file import InvalidSettingsError
from contracts.protocol.abi import CONTRACT_VERSION
from contracts.versions import HUB_SETTINGS
from deploy.consortium.deployed.ports import reserve_port
from deploy.hub.builtin_chain.service import ensure_chain_runs
from orchestrator.settings import SettingsError, build_settings, load_settings
from tests.formats import saved_states
from tests.formats.schemas import STATES
from tests.integration.collegium.common.machine.test_backup import run
from tests.support.backup_keys import RECIPIENT
from tests.support.node_settings import set_settings, settings_in
from tier_global.node.config import NodeConfig
from tier_global.node.factory import open_node_database

RELEASES = sorted(each.name for each in STATES.iterdir())
WITH_THESE_CONTRACTS = [
    each
    for each in RELEASES
    if json.loads((STATES / each / "hub/deployment.json").read_text())["contract_version"] == CONTRACT_VERSION
]


def load(release: str, role: str, folder: Path) -> tuple[Path, Any]:
    facts = json.loads((STATES / release / saved_states.FACTS_FILE).read_text())
    return saved_states.load_folder(STATES / release / role, folder / role), facts[role]


@pytest.mark.parametrize("release", sorted({*RELEASES} - {*WITH_THESE_CONTRACTS}))
def test_a_hub_with_earlier_contracts_is_refused_and_kept(release: str, tmp_path: Path) -> None:
    home, facts = load(release, "hub", tmp_path)
    before = (home / "hub.toml").read_bytes()
    with patch.dict(os.environ, COLLEGIUM_CONFIG=str(home / "hub.toml")):
        result = run("hub", "upgrade", "--out", tmp_path / "backup", "--recipient", RECIPIENT, exit_code=2)
    assert result["error"]["code"] == "other_contract_version"
    assert ((home / "hub.toml").read_bytes(), saved_states.read_hub_facts(home)) == (before, facts)


@pytest.mark.parametrize("release", WITH_THESE_CONTRACTS)
def test_hub(release: str, tmp_path: Path) -> None:
    home, facts = load(release, "hub", tmp_path)
    ports = {f"COLLEGIUM_{name}PORT": str(reserve_port()) for name in ("", "CHAIN_", "SUPERLINK_", "PROXY_")}
    with patch.dict(os.environ, ports, COLLEGIUM_CONFIG=str(home / "hub.toml")):
        run("hub", "upgrade", "--out", tmp_path / "backup", "--recipient", RECIPIENT)
        with ensure_chain_runs(load_settings()):
            run("hub", "projection")
    assert saved_states.read_hub_facts(home) == facts
    with closing(sqlite3.connect(home / "database/hub.sqlite3")) as database:
        assert ("backup",) in database.execute("SELECT operation FROM audit_log")


@pytest.mark.parametrize("release", RELEASES)
def test_node(release: str, tmp_path: Path) -> None:
    home, facts = load(release, "node", tmp_path)
    run("node", "upgrade", "--config", home)
    with open_node_database(NodeConfig.load(home / "node.toml")):
        assert saved_states.read_node_facts(home) == facts


@pytest.mark.parametrize("release", RELEASES)
def test_hospital(release: str, tmp_path: Path) -> None:
    home, facts = load(release, "hospital", tmp_path)
    run("hospital", "upgrade", "--config", home)
    assert saved_states.read_hospital_facts(home) == facts
    run("hospital", "egress", "--config", home)


def test_a_removed_setting_is_refused_by_name(tmp_path: Path) -> None:
    file = load("0.2.0", "hub", tmp_path)[0] / "hub.toml"
    set_settings(file, schema=HUB_SETTINGS.tag)
    with (
        patch.dict(os.environ, COLLEGIUM_CONFIG=str(file)),
        pytest.raises(InvalidSettingsError, match="webhook_key_file"),
    ):
        load_settings()
    with (
        patch.dict(os.environ, COLLEGIUM_WEBHOOK_KEY_FILE="key"),
        pytest.raises(SettingsError, match="WEBHOOK_KEY_FILE"),
    ):
        build_settings({}, None)


@pytest.mark.parametrize("role", ["hub", "node", "hospital"])
def test_settings_of_a_newer_release_are_refused_and_kept(role: str, tmp_path: Path) -> None:
    file = load(RELEASES[-1], role, tmp_path)[0] / f"{role}.toml"
    before = set_settings(file, schema=settings_in(file)["schema"] + "00", new_setting=1).read_bytes()
    with patch.dict(os.environ):
        assert run(role, "upgrade", "--config", file, exit_code=2)["error"]["code"] == "newer_format"
    assert file.read_bytes() == before
