"""Hospitals join a real server by invite. Thieves, a dishonest server and interruptions get nowhere."""

import json
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from typer import Typer
from typer.testing import CliRunner

from collegium.common.cli.output import CommandError
from collegium.common.machine.api.store import ApiStore
from collegium.common.system import forking
from deploy.consortium.deployed.ports import reserve_port
from deploy.node import cli as node_cli
from deploy.node.node import NodeInstallation, serve_invites
from tests.support.federation import provision_locally
from tests.support.flower_rig import until
from tests.support.local_world import COMMAND
from tests.support.node_settings import set_settings
from tests.unit.tier_global.node.test_node_files import CONFIG
from tier_local.common.errors import InvalidInputError
from tier_local.hospital import cli as hospital_cli
from tier_local.hospital.units import render_hospital_units
from tier_local.nvflare.provisioning import invites, provision
from tier_local.nvflare.provisioning.connection import (
    ClientGreeting,
    ConnectionFailedError,
    connect_to_server,
)
from tier_local.nvflare.provisioning.hospital import HospitalSettings, prepare_kit
from tier_local.nvflare.provisioning.invites import HospitalInvite
from tier_local.nvflare.provisioning.kit import Kit, KitRole
from tier_local.nvflare.provisioning.kit_checks import probe_server
from tier_local.nvflare.provisioning.members import read_members

NETWORK = "St. Aurora-North"
"""A name that NVFlare itself would reject."""


def run(app: Typer, *arguments: object) -> dict[str, Any]:
    """Return a command's data, or its error."""
    done = CliRunner().invoke(app, [*map(str, arguments), "--json"], catch_exceptions=False)
    output = json.loads(done.stdout.splitlines()[-1])
    found: dict[str, Any] = output["data" if output["ok"] else "error"]
    return found


@pytest.fixture(scope="module")
def node(forks: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The settings of a node whose server runs."""
    folder = tmp_path_factory.mktemp("node")
    provision_locally(folder, NETWORK, "localhost", reserve_port(), ())
    network = {"name": NETWORK, "environment": "production", "admin_kit": "admin", "sites": [{"name": "old"}]}
    settings = {"ca_folder": "ca", "server_kit": "server", "api": {"port": 8111}, "network": network}
    file = set_settings(folder / "node.toml", **CONFIG | settings)
    with forking.popen([*COMMAND, "serve", "--kit", str(folder / "server")]) as server:
        try:
            until(lambda: NodeInstallation.load(file).read_overview().server_version, 120, "the server")
            yield file
        finally:
            server.terminate()


@contextmanager
def signing(node: Path) -> Iterator[None]:
    """Sign requests as the node's API does."""
    is_done = threading.Event()
    (thread := threading.Thread(target=serve_invites, args=(node, is_done.is_set))).start()
    try:
        yield
    finally:
        is_done.set()
        thread.join()


def invite(node: Path, name: str, out: Path) -> Path:
    assert "file" in run(node_cli.app, "invite", name, "--out", out, "--config", node)
    return out


def init(folder: Path, file: Path) -> dict[str, Any]:
    return run(hospital_cli.app, "init", "--folder", folder, "--invite", file)


def find_refusal(kit: Kit) -> str | None:
    try:
        probe_server(kit)
    except ConnectionFailedError as error:
        return error.code
    return None


def test_hospital_joins_once_and_renews_its_key(node: Path, tmp_path: Path) -> None:
    first, site = invite(node, "north", tmp_path / "first"), tmp_path / "site"
    assert first.stat().st_mode & 0o077 == 0
    secret = HospitalInvite.parse(first.read_bytes()).key.splitlines()[1].encode()
    assert not any(secret in file.read_bytes() for file in node.parent.rglob("*") if file.is_file())
    with signing(node):
        joined = init(site, first)
    assert init(site, first) == joined
    rows = ApiStore(site / "hospital.toml").list_events(None, 9).items
    assert [(each.operation, each.outcome) for each in rows] == 2 * [("init", "started"), ("init", "done")]
    assert init(tmp_path / "thief", first)["code"] == "invite_used"
    assert read_members(node.with_name("members"))["north"] == joined["key_fingerprint"]

    hospital = HospitalSettings.read(file := site / "hospital.toml")
    kit = prepare_kit(hospital, file)
    assert (kit.role, kit.name, find_refusal(kit)) == (KitRole.SITE, "north", None)
    assert json.loads((kit.folder / "local" / "resources.json").read_bytes())["allow_log_streaming"] is False
    at_home = hospital.model_copy(update={"data_folder": Path("/home/ada/records")})
    assert "ProtectHome=read-only" in render_hospital_units(file, at_home)["collegium-hospital.service"]

    renew = (hospital_cli.app, "renew", "--config", file, "--invite")
    assert run(*renew, invite(node, "other", tmp_path / "other"))["code"] == "foreign_invite"
    second = invite(node, "north", tmp_path / "second")
    assert find_refusal(kit) is None
    with signing(node):
        key = run(*renew, second)["key_fingerprint"]
    assert joined["key_fingerprint"] != key == read_members(node.with_name("members"))["north"]
    assert find_refusal(kit) is None


def test_hospital_that_left_before_the_signing_gets_its_certificate(
    node: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = invite(node, "impatient", tmp_path / "invite")
    monkeypatch.setattr(invites, "CERTIFICATE_TIMEOUT_S", 0)
    assert init(tmp_path / "site", file)["code"] == "not_certified"
    until(NodeInstallation.load(node).certify_invited_hospital, 60, "the signing")
    key = init(tmp_path / "site", file)["key_fingerprint"]
    assert key == read_members(node.with_name("members"))["impatient"]


def test_replaced_revoked_and_expired_invites_are_refused(node: Path, tmp_path: Path) -> None:
    def find_code(sent: HospitalInvite) -> str:
        with pytest.raises(CommandError) as raised:
            invites.request_certificate(sent, b"request", tmp_path, print)
        return raised.value.code

    operations = NodeInstallation.load(node)
    replaced, revoked = (operations.invite_hospital("late", 3600) for _ in range(2))
    assert find_code(replaced) == "invite_unknown"
    operations.remove_hospital("late")
    assert find_code(revoked) == "invite_unknown"
    expired = operations.invite_hospital("late", -1)
    assert find_code(expired) == "invite_expired"
    assert find_refusal(expired.write_kit(tmp_path)) == "tls_failed"
    with pytest.raises(InvalidInputError, match="no open invite"):
        invites.accept_request(node.with_name("ca"), node.with_name("members"), expired.sign(b"request"))


def test_invite_is_no_member_and_collects_no_request(node: Path, tmp_path: Path) -> None:
    kit = NodeInstallation.load(node).invite_hospital("curious", 3600).write_kit(tmp_path)
    for greeting in (ClientGreeting(purpose="main"), ClientGreeting(purpose="invite")):
        with pytest.raises(ConnectionFailedError) as raised:
            connect_to_server(kit, greeting)
        assert raised.value.code == "not_a_member"


def test_server_cannot_substitute_a_request(node: Path, tmp_path: Path) -> None:
    operations, folders = NodeInstallation.load(node), (node.with_name("ca"), node.with_name("members"))
    victim, accomplice = (operations.invite_hospital(name, 3600) for name in ("victim", "accomplice"))
    request = provision.create_request(tmp_path, NETWORK, "victim", KitRole.SITE)
    for forged in (
        victim.sign(b"the real request").model_copy(update={"request": request}),
        accomplice.sign(request).model_copy(update={"name": "victim"}),
    ):
        with pytest.raises(InvalidInputError, match="did not sign"):
            invites.accept_request(*folders, forged)
    assert operations.list_open_invites()["victim"] > time.time()
    assert "victim" not in read_members(folders[1])


@pytest.mark.parametrize(
    ("name", "role"),
    [("old", KitRole.SITE), ("localhost", KitRole.SITE), ("one@aurora.example", KitRole.ADMIN)],
)
def test_request_under_another_identity_revokes_the_invite(
    node: Path, tmp_path: Path, name: str, role: KitRole
) -> None:
    """The hospital's request claims to be from another hospital, the server or a node."""
    operations, members = NodeInstallation.load(node), node.with_name("members")
    request, before = provision.create_request(tmp_path, NETWORK, name, role), read_members(members)
    sent = operations.invite_hospital("liar", 3600).sign(request)
    with pytest.raises(InvalidInputError, match="not liar"):
        invites.accept_request(node.with_name("ca"), members, sent)
    assert "liar" not in operations.list_open_invites()
    assert read_members(members) == before


def test_invite_with_another_ca_does_not_trust_the_server(node: Path, tmp_path: Path) -> None:
    provision.create_ca(tmp_path / "ca", NETWORK, *provision.read_server_address(node.with_name("ca")))
    foreign = invites.create_invite(tmp_path / "ca", tmp_path, NETWORK, "north", 3600)
    with pytest.raises(CommandError) as raised:
        invites.request_certificate(foreign, b"request", tmp_path, print)
    assert raised.value.code in ("untrusted_ca", "tls_failed")


def test_bad_names_and_files_are_refused(node: Path, tmp_path: Path) -> None:
    for name in ("localhost", "server", "../x", "one@aurora.example"):
        refused = run(node_cli.app, "invite", name, "--out", tmp_path / "none", "--config", node)
        assert refused["code"] == "bad_input"
    fields = json.loads(invite(node, "damaged", file := tmp_path / "invite").read_text())
    for change in ({"certificate": fields["ca_certificate"]}, {"key": fields["key"][:-40]}, {"format": "2"}):
        file.write_text(json.dumps(fields | change))
        refused = init(tmp_path / "site", file)
        assert refused["code"] == "invalid_invite"
        assert fields["key"].splitlines()[1] not in refused["message"]
    assert not (tmp_path / "site").exists()
