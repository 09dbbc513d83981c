"""This release upgrades the saved hub, node and hospital of every release."""

import json
import os
import sqlite3
from contextlib import closing
from hashlib import sha256
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from collegium.common.cli.output import bad_input
from collegium.common.system.settings_file import InvalidSettingsError
from contracts.protocol.abi import CONTRACT_VERSION
from contracts.versions import HUB_SETTINGS
from deploy.consortium.deployed.ports import reserve_port
from deploy.hub import retirement, steps
from deploy.hub.builtin_chain.service import ensure_chain_runs
from deploy.hub.retirement import KEPT_TABLES
from orchestrator.database.tables import all_tables
from orchestrator.settings import SettingsError, build_settings, load_settings
from tests.formats import saved_states
from tests.formats.schemas import STATES
from tests.integration.collegium.common.machine.test_backup import run
from tests.support.backup_keys import RECIPIENT
from tests.support.node_settings import set_settings, settings_in
from tests.support.plugins import make_kind_wheel
from tier_global.node.config import NodeConfig
from tier_global.node.decisions import Decisions
from tier_global.node.factory import list_database_files, open_node_database
from tier_local.learning.plugins import store
from tier_local.site.policy.approval import set_plugin_approval

RELEASES = sorted(each.name for each in STATES.iterdir())
WITH_THESE_CONTRACTS = [
    each
    for each in RELEASES
    if json.loads((STATES / each / "hub/deployment.json").read_text())["contract_version"] == CONTRACT_VERSION
]
WITH_EARLIER_CONTRACTS = sorted({*RELEASES} - {*WITH_THESE_CONTRACTS})


def load(release: str, role: str, folder: Path) -> tuple[Path, Any]:
    facts = json.loads((STATES / release / saved_states.FACTS_FILE).read_text())
    return saved_states.load_folder(STATES / release / role, folder / role), facts[role]


def execute(file: Path, query: str) -> list[Any]:
    with closing(sqlite3.connect(file)) as database, database:
        return database.execute(query).fetchall()


@pytest.mark.parametrize("release", WITH_EARLIER_CONTRACTS)
def test_a_hub_archives_earlier_contracts(release: str, tmp_path: Path) -> None:
    home, facts = load(release, "hub", tmp_path)
    database, deployment = home / "database/hub.sqlite3", (home / "deployment.json").read_bytes()
    digest, task = sha256(b"model").hexdigest(), json.dumps({"task": 9, "ended_unix_s": 5})
    with patch.dict(os.environ, COLLEGIUM_CONFIG=str(home / "hub.toml")):
        with patch.object(steps, "migrate_database", side_effect=bad_input("interrupted")):
            run("hub", "upgrade", exit_code=2)
        # The operator goes back to the earlier release, and runs another task.
        execute(database, f"INSERT INTO chain_documents VALUES ('task', '9', 3, NULL, '{task}')")
        (artifact := home / "artifacts" / digest[:2] / digest).parent.mkdir()
        artifact.write_bytes(b"model")
        documents = execute(database, "SELECT * FROM chain_documents")
        revision = execute(database, "SELECT * FROM alembic_version")
        with patch.object(retirement, "open_database", side_effect=bad_input("interrupted")):
            run("hub", "upgrade", exit_code=2)
        with patch.object(steps, "ensure_certificates", side_effect=bad_input("interrupted")):
            run("hub", "upgrade", exit_code=2)
        run("hub", "upgrade", "--out", tmp_path / "backup", "--recipient", RECIPIENT, exit_code=2)
        run("hub", "upgrade")
        # Once new contracts are indexed, a missing deployment file is an error again.
        execute(database, "INSERT INTO chain_documents VALUES ('council', '', 3, NULL, '{}')")
        run("hub", "upgrade", exit_code=2)
        execute(database, "DELETE FROM chain_documents WHERE kind = 'council'")
    (archive,) = home.glob("contracts-*")
    assert (archive / "deployment.json").read_bytes() == deployment
    assert (archive / artifact.relative_to(home)).read_bytes() == b"model"
    assert execute(archive / "database.sqlite3", "SELECT * FROM chain_documents") == documents
    assert execute(archive / "database.sqlite3", "SELECT * FROM alembic_version") == revision
    assert saved_states.read_hub_facts(home) == facts
    assert ("retire_contracts",) in execute(database, "SELECT operation FROM audit_log")
    assert execute(database, "SELECT * FROM chain_documents") == []
    assert not (home / "deployment.json").exists()
    assert all_tables().tables.keys() >= KEPT_TABLES


@pytest.mark.parametrize("release", WITH_EARLIER_CONTRACTS)
def test_a_hub_keeps_earlier_contracts_while_a_task_is_open(release: str, tmp_path: Path) -> None:
    home, _ = load(release, "hub", tmp_path)
    database, task = home / "database/hub.sqlite3", json.dumps({"task": 1, "ended_unix_s": None})
    execute(database, f"INSERT INTO chain_documents VALUES ('task', '1', 3, NULL, '{task}')")
    files = (home / "hub.toml", home / "deployment.json")
    before = [each.read_bytes() for each in files], execute(database, "SELECT * FROM alembic_version")
    with patch.dict(os.environ, COLLEGIUM_CONFIG=str(home / "hub.toml")):
        assert run("hub", "upgrade", exit_code=2)["error"]["code"] == "open_tasks"
    assert (
        [each.read_bytes() for each in files],
        execute(database, "SELECT * FROM alembic_version"),
    ) == before


@pytest.mark.parametrize("release", WITH_THESE_CONTRACTS)
def test_hub(release: str, tmp_path: Path) -> None:
    home, facts = load(release, "hub", tmp_path)
    ports = {f"COLLEGIUM_{name}PORT": str(reserve_port()) for name in ("", "CHAIN_", "SUPERLINK_", "PROXY_")}
    with patch.dict(os.environ, ports, COLLEGIUM_CONFIG=str(home / "hub.toml")):
        run("hub", "upgrade", "--out", tmp_path / "backup", "--recipient", RECIPIENT)
        with ensure_chain_runs(load_settings()):
            run("hub", "projection")
    assert saved_states.read_hub_facts(home) == facts
    assert ("backup",) in execute(home / "database/hub.sqlite3", "SELECT operation FROM audit_log")


@pytest.mark.parametrize("release", WITH_EARLIER_CONTRACTS)
def test_a_node_archives_earlier_contracts(release: str, tmp_path: Path) -> None:
    home, facts = load(release, "node", tmp_path)
    (decisions := Decisions(home / "node.toml")).write(1, "refused")
    model = write_model(home, 1)
    for _ in range(2):
        run("node", "upgrade", "--config", home)
    config, (archive,) = NodeConfig.load(home / "node.toml"), home.glob("contracts-*")
    assert config.address == facts["address"]
    assert len(execute(archive / "state/signed.sqlite", "SELECT * FROM signed")) == len(facts["signed"])
    # The new contracts will have a task 1 too.
    assert decisions.read(1) is None
    assert not any(map(Path.exists, (config.deployment_file, *list_database_files(config), model)))
    assert (archive / model.relative_to(home)).exists()


def write_model(home, task):
    (file := home / f"api/models/{task}/adapter.safetensors").parent.mkdir(parents=True)
    file.write_bytes(b"model")
    return file


def test_a_node_archives_only_the_models_that_an_earlier_retirement_left(tmp_path):
    home, _ = load("0.3.0", "node", tmp_path)
    (home / "contracts-4").mkdir()
    old, new = write_model(home, 1), write_model(home, 2)
    os.utime(old, (1, 1))
    run("node", "upgrade", "--config", home)
    assert (old.exists(), new.exists()) == (False, True)
    assert (home / "contracts-4" / old.relative_to(home)).exists()


@pytest.mark.parametrize("release", WITH_THESE_CONTRACTS)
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


def test_a_hospital_keeps_its_plugins(tmp_path: Path) -> None:
    home = load(RELEASES[-2], "hospital", tmp_path)[0]
    with patch.object(store, "_STAMP", b"an earlier release"):
        digest = store.install_plugin(make_kind_wheel(""), home / "models").wheel.digest
    set_plugin_approval(home / "policy/policy.json", digest, is_approved=True)
    run("hospital", "upgrade", "--config", home)
    assert (store.open_plugin(digest, home / "models").environment.folder / "shared/torch").is_dir()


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
