"""This release opens every release's backups and evidence bundle."""

import json
import os
import shutil
import subprocess
import sys
import zipfile
from unittest.mock import patch

import pytest

from collegium.common.cli.output import bad_input
from collegium.verify.earlier_contracts import run_frozen_verifier
from collegium.verify.errors import VerificationError
from contracts.digests import sha256_digest
from contracts.protocol.abi import CONTRACT_VERSION
from deploy.consortium.deployed.ports import reserve_port
from deploy.hub import steps
from orchestrator.composition import open_artifacts
from tests.chain.hub_folder import COUNCIL, HubFolder
from tests.chain.test_verify_bundle import zipped
from tests.formats import freeze_verifier, saved_states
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


def verify(release, *options, bundle=None):
    saved = ARCHIVES / release
    files = {"bundle": bundle or saved / "bundle.zip", "deployment": saved / "deployment.json"}
    inputs = [f"--{name}={file}" for name, file in (files | {"signers": saved / "signers.txt"}).items()]
    command = [sys.executable, "-m", "collegium.verify", *inputs, "--task=1", "--offline", "--json", *options]
    done = subprocess.run(command, capture_output=True, timeout=120, check=False)
    return done.returncode, json.loads(done.stdout)


@pytest.mark.parametrize("release", RELEASES)
def test_bundle(release):
    code, result = verify(release, "--facts")
    verdict = result["data"]
    assert (code, verdict["wrong"], len(verdict["checkpoints"])) == (3, None, 1)
    assert (verdict["signatures"], len(verdict["facts"])) == (12, verdict["facts_compared"])


@pytest.mark.parametrize(
    ("name", "old", "new", "suspect"),
    [
        ("artifacts/d4/", b"F32", b"F16", "bundle"),
        ("audit.jsonl", b'"ada"', b'"eve"', "hub"),
        ("chain.json", b"d41e44c9", b"d41e44c8", "bundle"),
    ],
)
def test_a_changed_bundle_of_the_first_release_is_wrong(name, old, new, suspect, tmp_path):
    with zipfile.ZipFile(FIRST / "bundle.zip") as bundle:
        files = {each: bundle.read(each) for each in bundle.namelist()}
    (path,) = (each for each in files if each.startswith(name))
    (tmp_path / "bundle.zip").write_bytes(zipped(files | {path: files[path].replace(old, new)}))
    code, result = verify("0.2.0", bundle=tmp_path / "bundle.zip")
    assert (code, result["data"]["wrong"]["suspect"]) == (1, suspect)


@pytest.mark.parametrize(("trusted", "other"), [("0.3.0", "0.2.0"), ("0.2.0", "0.3.0")])
def test_a_bundle_does_not_choose_its_verifier(trusted, other):
    code, result = verify(trusted, bundle=ARCHIVES / other / "bundle.zip")
    assert (code, result["error"]["code"]) == (2, "no_verdict")
    assert other != "0.2.0" or "--deployment" in result["error"]["message"]


def test_a_frozen_verifier_reads_a_pipe_from_the_shell() -> None:
    script = '"$0" -m collegium.verify "$@" --signers <(cat signers.txt)'
    options = ["--task=1", "--offline", "--bundle=bundle.zip", "--deployment=deployment.json"]
    done = subprocess.run(
        ["bash", "-c", script, sys.executable, *options], cwd=FIRST, timeout=120, check=False
    )
    assert done.returncode == 3


def test_a_frozen_verifier_that_cannot_start_finds_no_wrong_fact(tmp_path, monkeypatch):
    (tmp_path / "typer.py").write_text("raise ImportError")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    with pytest.raises(VerificationError):
        run_frozen_verifier(freeze_verifier.get_archive(4), [])


@pytest.mark.parametrize(("version", "commit"), freeze_verifier.LAST_RELEASES.items())
def test_a_frozen_verifier_is_the_released_source(version, commit):
    try:
        released = freeze_verifier.collect_files(commit)
    except subprocess.CalledProcessError:
        pytest.skip("this checkout lacks the release's commit")
    with zipfile.ZipFile(freeze_verifier.get_archive(version)) as archive:
        assert {name: archive.read(name) for name in archive.namelist()} == released
