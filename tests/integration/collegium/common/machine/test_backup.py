"""Backup, restore and upgrade of nodes and hospitals. `tests/deploy` covers root, systemd and rounds."""

import json
import os
import shutil
import sqlite3
from collections.abc import Callable
from contextlib import closing, suppress
from io import BytesIO
from pathlib import Path
from typing import Any
from unittest.mock import Mock
from zipfile import ZipFile

import pyrage
import pytest
from typer.testing import CliRunner

import collegium
from collegium.cli.main import app
from collegium.common.cli.output import CommandError
from collegium.common.machine import encryption
from collegium.common.machine.api.store import ApiStore
from deploy.node.node import NodeInstallation
from deploy.node.setup import certify_local_hospital, renew
from tests.support.backup_keys import IDENTITY, RECIPIENT, write_identity
from tests.support.federation import shared_nvflare_imports
from tests.support.node_settings import set_settings, write_hospital_settings
from tests.unit.tier_global.node.test_node_files import CONFIG
from tier_global.flower.bundle import installed_bundle
from tier_global.flower.supernode.supervisor import needs_restart, single_instance_lock
from tier_global.keys import create_key, read_key
from tier_global.node.config import NodeConfig
from tier_global.node.factory import open_node_database
from tier_global.rounds.stages import Stage
from tier_local.hospital.hospital import Hospital
from tier_local.nvflare.provisioning import provision
from tier_local.nvflare.provisioning.connection import ServerGreeting
from tier_local.nvflare.provisioning.invites import create_invite
from tier_local.nvflare.provisioning.kit import Kit
from tier_local.nvflare.provisioning.members import edit_members, read_members
from tier_local.site.policy.consent import open_ledger
from tier_local.site.policy.defaults import build_default_policy, write_policy

AS_SELF = ["--user=root"] if os.geteuid() == 0 else []
PATIENT = "Zyxwvut"


def run(*arguments: object, exit_code: int = 0) -> Any:
    result = CliRunner().invoke(app, [*map(str, arguments), "--json"], catch_exceptions=False)
    assert result.exit_code == exit_code, result.output
    return json.loads(result.stdout.splitlines()[-1])


def back_up(home: Path, exit_code: int = 0) -> Path:
    options = ("--out", file := home.with_suffix(".age"), "--recipient", RECIPIENT)
    run(home.name, "backup", "--config", home, *options, exit_code=exit_code)
    return file


def restore(file: Path, exit_code: int = 0) -> Path:
    options = ("--config", home := file.with_name("new"), "--identity", write_identity(file.parent))
    run(file.stem, "restore", file, *options, *AS_SELF, exit_code=exit_code)
    return home


def decrypt(file: Path) -> BytesIO:
    return BytesIO(pyrage.decrypt(file.read_bytes(), [IDENTITY]))


@pytest.fixture(scope="module")
def templates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("machines")
    (folder / "hospital").mkdir()
    write_hospital_settings(folder / "hospital", api={"port": 8110})
    run("hospital", "init", "--folder", folder / "hospital")
    (folder / "hospital/records/train.jsonl").write_text(json.dumps({"text": PATIENT, "label": "a"}))
    run("hospital", "withdraw", "--config", folder / "hospital", "--line=1")

    (node := folder / "node").mkdir()
    with shared_nvflare_imports():
        provision.create_ca(node / "ca", "aurora", "fl-aurora", 8102)
        for name, kit in (("fl-aurora", "server"), (provision.build_admin_name("aurora"), "admin")):
            (node / kit).mkdir()
            provision.issue_kit(node / "ca", "aurora", name, node / kit)
    network = {
        "name": "aurora",
        "environment": "production",
        "admin_kit": "admin",
        "sites": [{"name": "north"}],
    }
    config = NodeConfig.load(
        set_settings(node / "node.toml", **CONFIG, server_kit="server", ca_folder="ca", network=network)
    )
    for file in (config.key_file, config.deployment_file):
        file.write_text(file.name)
    return folder


@pytest.fixture
def hospital(templates: Path, tmp_path: Path) -> Path:
    home = shutil.copytree(templates / "hospital", tmp_path / "hospital")
    write_policy(home / "policy/policy.json", build_default_policy("north"))
    return home


@pytest.fixture
def node(templates: Path, tmp_path: Path) -> Path:
    return shutil.copytree(templates / "node", tmp_path / "node")


def test_restored_hospital_keeps_key_and_withdrawals_but_is_paused(hospital: Path) -> None:
    new = restore(file := back_up(hospital))
    before, after = (Hospital.load(home / "hospital.toml") for home in (hospital, new))
    assert after.settings.read_request_fingerprint() == before.settings.read_request_fingerprint()
    assert ["paused" in each.read_status().problems for each in (before, after)] == [False, True]
    with open_ledger(new / "state") as ledger:
        assert len(ledger.withdrawn_hashes()) == 1
    tokens = [(home / "api/operator.token").read_text().strip() for home in (hospital, new)]
    assert [ApiStore(after.file).authenticate(token) is not None for token in tokens] == [False, True]
    assert after.read_policy() == before.read_policy()
    assert ApiStore(after.file).check_audit_log().rows == 7, "init, withdrawal, the backup's start, restore"
    assert file.stat().st_mode & 0o077 == 0
    restore(file, exit_code=3)


def test_backup_holds_no_record(hospital: Path) -> None:
    for name in ("export.csv", "api/tmp/upload", "state/checkpoints/round"):
        (hospital / name).parent.mkdir(exist_ok=True)
        (hospital / name).write_text(PATIENT)
    with ZipFile(decrypt(back_up(hospital))) as archive:
        assert not [name for name in archive.namelist() if PATIENT.encode() in archive.read(name)]


def test_each_recipient_and_nobody_else_can_restore(hospital: Path, tmp_path: Path) -> None:
    keys = [tmp_path / f"{number}.key" for number in range(3)]
    public = [
        f"--recipient={run('hospital', 'backup', '--new-key', key)['data']['recipient']}" for key in keys
    ]
    run("hospital", "backup", "--new-key", keys[0], exit_code=2)
    backup = ("hospital", "backup", "--config", hospital, "--out", file := tmp_path / "backup")
    assert run(*backup, exit_code=2)["error"]["code"] == "recipient_required"
    refusal = run(*backup, "--recipient", IDENTITY, exit_code=2)["error"]
    assert (refusal["code"], str(IDENTITY) in str(refusal)) == ("invalid_recipient", False)
    run(*backup, *public[:2])
    assert b"hospital.toml" not in file.read_bytes()
    command = ("hospital", "restore", file, "--config", new := tmp_path / "new", *AS_SELF)
    for options, code in (
        ((), "identity_required"),
        (("--identity", keys[2]), "wrong_identity"),
        (("--identity", file), "invalid_identity"),
    ):
        assert (run(*command, *options, exit_code=2)["error"]["code"], new.exists()) == (code, False)
    run(*command, "--identity", keys[1])


def test_an_unencrypted_backup_is_refused(hospital: Path) -> None:
    file = back_up(hospital)
    file.write_bytes(decrypt(file).getvalue())
    assert not restore(file, exit_code=2).exists()


def test_a_restore_never_replaces_a_hospitals_state(hospital: Path, tmp_path: Path) -> None:
    command = ("hospital", "restore", back_up(hospital), "--identity", write_identity(tmp_path), *AS_SELF)
    assert run(*command, "--config", hospital / "hospital.toml", exit_code=3)["error"]["code"] == "not_empty"
    run(*command, "--config", hospital, "--replace", exit_code=2)


def test_backup_and_restore_work_in_the_owners_process(
    hospital: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("collegium.common.machine.commands.find_owner", lambda _: True)
    monkeypatch.setattr("collegium.common.machine.maintenance.owner_name", lambda _: "root")
    monkeypatch.setattr("collegium.common.machine.units.owner_name", lambda _: "root")
    file = back_up(hospital)
    assert (restore(file) / "hospital.toml").exists()
    restore(file, exit_code=3)


def test_upgrade_makes_a_backup_on_request(hospital: Path) -> None:
    file = hospital.with_suffix(".age")
    run("hospital", "upgrade", "--config", hospital, "--out", file, "--recipient", RECIPIENT)
    restored = restore(file) / "hospital.toml"

    def read_log(settings: Path) -> list[tuple[str, str]]:
        rows = ApiStore(settings).list_events(None, 99).items[-4:]
        return [(row.operation.split()[0], row.outcome) for row in rows]

    before = [("upgrade", "started"), ("back", "started")]
    assert read_log(hospital / "hospital.toml") == [*before, ("back", "done"), ("upgrade", "done")]
    assert read_log(restored) == [*before, ("restore", "started"), ("restore", "done")]


@pytest.mark.parametrize("size", [1, 1 << 20])
def test_a_full_disk_fails_the_encryption(size: int) -> None:
    with (
        open("/dev/full", "wb", buffering=0) as full,
        pytest.raises(OSError, match="space"),
        encryption.open_encrypted(full, [IDENTITY.to_public()]) as pipe,
    ):
        pipe.write(bytes(size))


def test_a_failure_of_the_last_write_is_not_ignored(tmp_path: Path) -> None:
    """Pyrage itself ignores it."""
    (file := tmp_path / "file").write_bytes(pyrage.encrypt(b"short", [IDENTITY.to_public()]))
    with open("/dev/full", "wb", buffering=0) as full, pytest.raises(OSError, match="space"):
        encryption.decrypt(file, full.write, [IDENTITY])


def test_link_planted_by_a_job_fails_the_backup(hospital: Path) -> None:
    (hospital / "state/site.log").symlink_to(hospital / "api/operator.token")
    assert not back_up(hospital, exit_code=2).exists()


@pytest.mark.parametrize("survives", [False, True])
def test_external_state_folder_is_restored_only_if_it_is_lost(hospital: Path, survives: bool) -> None:
    state = (hospital / "state").rename(hospital.with_name("volume"))
    set_settings(hospital / "hospital.toml", state_folder=str(state))
    file = back_up(hospital)
    with open_ledger(state) as ledger:
        ledger.withdraw({b"a later record"}, 1)
    if not survives:
        shutil.rmtree(state)
    restore(file)
    with open_ledger(state) as ledger:
        assert len(ledger.withdrawn_hashes()) == 1 + survives


@pytest.mark.parametrize("defect", ["truncated", "flipped", "escapes", "other machine", "newer"])
def test_unusable_backup_is_refused_before_anything_is_written(hospital: Path, defect: str) -> None:
    with pytest.MonkeyPatch.context() as patch:
        if defect == "newer":
            patch.setattr(collegium, "__version__", "99.0.0")
        data = (file := back_up(hospital)).read_bytes()
    if defect == "truncated":
        file.write_bytes(data[:-100])
    elif defect == "flipped":
        file.write_bytes(data[:-200] + bytes([data[-200] ^ 1]) + data[-199:])
    elif defect == "escapes":
        with ZipFile(plain := decrypt(file), "a") as archive:
            archive.writestr("home/../outside", "")
        file.write_bytes(pyrage.encrypt(plain.getvalue(), [IDENTITY.to_public()]))
    elif defect == "other machine":
        file = file.rename(file.with_stem("node"))
    assert not restore(file, exit_code=2).exists()


@pytest.mark.parametrize("step", ["api.store.ApiStore.reset_tokens", "maintenance.install_units"])
def test_interrupted_restore_can_be_repeated(hospital: Path, step: str) -> None:
    def fail(*_: object, **__: object) -> None:
        raise OSError

    file = back_up(hospital)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(f"collegium.common.machine.{step}", fail)
        restore(file, exit_code=2)
    assert (restore(file) / "systemd/collegium-hospital.service").exists()


def test_restored_node_has_its_keys_and_what_it_wrote_while_running(node: Path, hospital: Path) -> None:
    config = NodeConfig.load(node / "node.toml")
    NodeInstallation(config).invite_hospital("north", 3600)
    with single_instance_lock(config), open_node_database(config) as database:
        database.record_failure(1, 1, Stage.TRAIN, "too_late", "a reason")
        new = restore(back_up(node))
        run("node", "upgrade", "--config", node, exit_code=3)
    for name in (
        config.key_file.name,
        "server/startup/server.key",
        "admin/startup/client.key",
        "members/members.json",
    ):
        assert (new / name).read_bytes() == (node / name).read_bytes()
    restored = NodeConfig.load(new / "node.toml")
    assert b"a reason" in (restored.state_folder / "node.sqlite").read_bytes()
    assert restored.allowed_bundles == (*config.allowed_bundles, installed_bundle())
    assert NodeInstallation(restored).list_open_invites() == {}
    site_file = set_settings(
        hospital / "hospital.toml", ca_fingerprint=provision.read_ca_fingerprint(node / "ca")
    )
    certify_local_hospital(new / "node.toml", site_file)


def test_an_upgrade_moves_the_keys_that_an_earlier_release_rotated(node: Path) -> None:
    keys = {name: create_key(node / name).address for name in ("signer-0xA.key", "signer-0xB.key")}
    set_settings(node / "node.toml", key_file="signer-0xB.key")
    for _ in range(2):
        run("node", "upgrade", "--config", node)
        assert NodeConfig.load(node / "node.toml").key_file == node / "signing-keys/signer-0xB.key"
    assert {file.name: read_key(file).address for file in (node / "signing-keys").iterdir()} == keys
    assert not list(node.glob("signer-*"))


def test_only_hospitals_deleted_from_the_settings_lose_their_keys(node: Path) -> None:
    with edit_members(node / "members") as members:
        members |= {"north": "1" * 64, "south": "2" * 64}
    create_invite(node / "ca", node / "members", "aurora", "south", 3600)
    assert NodeInstallation.load(node / "node.toml").revoke_unlisted_hospitals() == ["south"]
    assert read_members(node / "members").keys() == members.keys() - {"south"}
    assert NodeInstallation.load(node / "node.toml").list_open_invites() == {}


def test_node_knows_which_changes_need_a_restart(node: Path) -> None:
    file = node / "node.toml"
    with single_instance_lock(NodeConfig.load(file)):
        assert not needs_restart(NodeConfig.load(set_settings(file, key_file="other.key")))
        assert needs_restart(NodeConfig.load(set_settings(file, proxy_url="http://proxy:3128")))
    assert not needs_restart(NodeConfig.load(file))


def test_node_renews_the_keys_of_its_server_and_admin(node: Path) -> None:
    before = read_members(node / "members")
    with shared_nvflare_imports():
        run("node", "renew", "--config", node)
    for kit in map(Kit.load, (node / "server", node / "admin")):
        assert kit.has_matching_key()
        assert read_members(node / "members")[kit.name] == kit.read_key_fingerprint() != before[kit.name]
    rows = ApiStore(node / "node.toml").list_events(None, 99).items
    assert [row.outcome for row in rows if row.operation == "renew the certificates"] == ["started", "done"]


@pytest.mark.parametrize(
    ("change", "outcome"),
    [
        (lambda file: NodeInstallation.load(file).certify_invited_hospital(), "refused"),
        (lambda file: NodeInstallation.load(file).revoke_unlisted_hospitals(), "done"),
        (renew, "refused"),
    ],
    ids=["certify", "revoke", "renew"],
)
def test_a_nodes_own_changes_are_audited_first(
    node: Path, change: Callable[[Path], object], outcome: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read_files() -> dict[Path, bytes]:
        files = (each for each in node.rglob("*") if each.is_file() and each.parent != store.folder)
        return {each: each.read_bytes() for each in files}

    monkeypatch.setattr("collegium.common.database.engine.LOCK_TIMEOUT_S", 0.05)
    store = ApiStore(file := node / "node.toml")
    with edit_members(node / "members") as members:
        members["south"] = "2" * 64
    # Certifying fails on the malformed request, which revokes the invite, and renewing at its first step.
    sent = create_invite(node / "ca", node / "members", "aurora", "north", 3600).sign(b"malformed")
    monkeypatch.setattr(
        "deploy.node.node.connect_to_server", lambda *_: (Mock(), ServerGreeting(request=sent))
    )
    monkeypatch.setattr(provision, "create_request", Mock(side_effect=PermissionError))
    before = read_files()

    with closing(sqlite3.connect(store.folder / "api.sqlite", isolation_level=None)) as log:
        log.execute("BEGIN IMMEDIATE")
        with pytest.raises(CommandError) as raised:
            change(file)
    assert (raised.value.code, read_files()) == ("unavailable", before)

    with suppress(CommandError):
        change(file)
    assert [row.outcome for row in store.list_events(None, 9).items] == ["started", outcome]
