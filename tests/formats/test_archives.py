"""This release opens every release's backups and evidence bundle."""

import json
import os
import shutil
import zipfile
from unittest.mock import patch

import pytest
from typer.testing import CliRunner

from collegium.common.cli.output import bad_input
from collegium.verify.cli import app
from contracts.digests import sha256_digest
from contracts.protocol.abi import CONTRACT_VERSION
from deploy.consortium.deployed.ports import reserve_port
from deploy.hub import steps
from orchestrator.composition import open_artifacts
from tests.chain.hub_folder import COUNCIL, HubFolder
from tests.chain.test_verify_bundle import zipped
from tests.formats import saved_states
from tests.formats.archives import ARCHIVES, ARTIFACT
from tests.integration.collegium.common.machine.test_backup import AS_SELF, back_up, restore, run
from tests.support.backup_keys import RECIPIENT, write_identity

RELEASES = sorted(each.name for each in ARCHIVES.iterdir())
WITH_THESE_CONTRACTS = [
    each
    for each in RELEASES
    if json.loads((ARCHIVES / each / "deployment.json").read_text())["contract_version"] == CONTRACT_VERSION
]
FIRST = ARCHIVES / "0.2.0"


@pytest.fixture(autouse=True)
def free_ports():
    names = ("", "CHAIN_", "SUPERLINK_", "PROXY_")
    with patch.dict(os.environ, {f"COLLEGIUM_{name}PORT": str(reserve_port()) for name in names}):
        yield


def read_facts(release):
    return json.loads((ARCHIVES / release / saved_states.FACTS_FILE).read_text())


def restore_machine(release, role, home):
    saved = ARCHIVES / release
    run(
        role,
        "restore",
        saved / f"{role}.zip.age",
        "--identity",
        saved / "identity.txt",
        "--config",
        home,
        *AS_SELF,
    )
    return home


def read_files(folder):
    return {file.relative_to(folder): file.read_bytes() for file in folder.rglob("*") if file.is_file()}


@pytest.mark.parametrize("release", WITH_THESE_CONTRACTS)
def test_hub(release, tmp_path):
    hub, saved = HubFolder(tmp_path / "hub", None), ARCHIVES / release
    hub.run("hub", "restore", saved / "hub.zip.age", "--identity", saved / "identity.txt")
    assert saved_states.read_hub_facts(hub.folder)["audit"][:1] == read_facts(release)["hub"]["audit"][:1]
    assert open_artifacts(hub.settings).read(sha256_digest(ARTIFACT), 100) == ARTIFACT


def test_a_hub_of_the_first_release_is_retired_and_later_backups_keep_its_tasks(tmp_path):
    hub = HubFolder(tmp_path / "hub", None)
    command = ("hub", "restore", FIRST / "hub", "--identity", FIRST / "identity.txt")
    assert hub.invoke(*command)[1]["error"]["code"] == "no_hub"
    with patch.object(steps, "ensure_tokens", side_effect=bad_input("interrupted")):
        hub.run_failing(2, *command, "--keys", FIRST / "hub-keys")
    hub.run(*command)
    assert saved_states.read_hub_facts(hub.folder)["audit"][:1] == read_facts("0.2.0")["hub"]["audit"][:1]
    archive = read_files(hub.folder / "contracts-4")
    assert ARTIFACT in archive.values()
    assert hub.invoke(*command, "--replace")[1]["error"]["code"] == "not_empty"

    hub.run("hub", "init", *COUNCIL)
    hub.run("hub", "backup", "--out", tmp_path / "backup", "--recipient", RECIPIENT)
    new = HubFolder(tmp_path / "new", None)
    new.run("hub", "restore", tmp_path / "backup", "--identity", write_identity(tmp_path))
    assert read_files(new.folder / "contracts-4") == archive


def test_a_mixed_up_backup_of_the_first_release_changes_nothing(tmp_path):
    hub, data = HubFolder(tmp_path / "hub", None), shutil.copytree(FIRST / "hub", tmp_path / "data")
    shutil.copy(data / "chain.jsonl.age", data / "database.sqlite3.age")
    options = ("--identity", FIRST / "identity.txt", "--keys", FIRST / "hub-keys")
    assert hub.invoke("hub", "restore", data, *options)[1]["error"]["code"] == "damaged_backup"
    assert not hub.folder.exists()


@pytest.mark.parametrize("release", WITH_THESE_CONTRACTS)
def test_node(release, tmp_path):
    home = restore_machine(release, "node", tmp_path / "node")
    assert saved_states.read_node_facts(home) == read_facts(release)["node"]


def test_a_node_of_the_first_release_is_retired_and_later_backups_keep_its_signatures(tmp_path):
    home = restore_machine("0.2.0", "node", tmp_path / "node")
    assert (
        read_files(restore(back_up(home)) / "contracts-4").keys() == read_files(home / "contracts-4").keys()
    )
    assert (home / "contracts-4/state/signed.sqlite").exists()


@pytest.mark.parametrize("release", RELEASES)
def test_hospital(release, tmp_path):
    found = saved_states.read_hospital_facts(restore_machine(release, "hospital", tmp_path / "hospital"))
    expected = read_facts(release)["hospital"]
    assert (found["grants"], found["withdrawn"]) == (expected["grants"], expected["withdrawn"])


def verify(release, bundle=None):
    saved = ARCHIVES / release
    files = {"bundle": bundle or saved / "bundle.zip", "deployment": saved / "deployment.json"}
    options = [f"--{name}={file}" for name, file in (files | {"signers": saved / "signers.txt"}).items()]
    done = CliRunner().invoke(app, [*options, "--task=1", "--offline", "--json"])
    return done.exit_code, json.loads(done.stdout)


@pytest.mark.parametrize("release", WITH_THESE_CONTRACTS)
def test_bundle(release):
    code, result = verify(release)
    assert (code, result["data"]["wrong"], len(result["data"]["checkpoints"])) == (3, None, 1)


@pytest.mark.parametrize("changed", [None, "artifacts/", "audit.jsonl"])
def test_the_files_of_a_bundle_of_the_first_release_are_checked(changed, tmp_path):
    with zipfile.ZipFile(FIRST / "bundle.zip") as bundle:
        files = {name: bundle.read(name) for name in bundle.namelist()}
    if changed:
        name = next(each for each in files if each.startswith(changed))
        files[name] = files[name].replace(b'"ada"', b'"eve"') if changed == "audit.jsonl" else b"other"
    (tmp_path / "bundle.zip").write_bytes(zipped(files))
    code, result = verify("0.2.0", tmp_path / "bundle.zip")
    assert (code, result["error"]["code"]) == (2, "no_verdict" if changed else "other_contract_version")
