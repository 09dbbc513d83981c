"""Provisioning a kit by CLI: the hospital keeps its key, and both sides compare a fingerprint."""

import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result
from typer import Typer
from typer.testing import CliRunner

from deploy.node import cli as node_cli
from tests.support.node_settings import set_settings
from tests.unit.tier_global.node.test_node_files import CONFIG
from tier_local.errors import InvalidInputError
from tier_local.hospital import cli as hospital_cli
from tier_local.hospital.units import render_hospital_units
from tier_local.provisioning import provision
from tier_local.provisioning.hospital import HospitalSettings, prepare_kit
from tier_local.provisioning.kit import Role
from tier_local.site.settings import SiteFile

UNKNOWN_FINGERPRINT = "SHA256:" + ":".join(["00"] * 32)
NETWORK = "St. Aurora-North"
"""A name that NVFlare itself would reject."""


def command(app: Typer, *arguments: object) -> Result:
    return CliRunner().invoke(app, [*map(str, arguments), "--json"], catch_exceptions=False)


def parse_data(done: Result) -> dict[str, Any]:
    assert done.exit_code == 0, done.output
    found: dict[str, Any] = json.loads(done.stdout)["data"]
    return found


def error_message(refused: Result) -> str:
    assert refused.exit_code == 2, refused.output
    message: str = json.loads(refused.stdout)["error"]["message"]
    return message


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The settings of a node that has a CA."""
    folder = tmp_path_factory.mktemp("node")
    provision.create_ca(folder / "ca", NETWORK, "localhost", 8102)
    sites = [{"name": "hospital-1"}, {"name": "hospital-2"}]
    network = {"name": NETWORK, "environment": "production", "admin_kit": "admin", "sites": sites}
    return set_settings(folder / "node.toml", **CONFIG, ca_folder="ca", network=network)


def certify(node: Path, name: str, request: object, fingerprint: str) -> Result:
    return command(
        node_cli.app, "certify", name, "--request", request, "--fingerprint", fingerprint, "--config", node
    )


def test_a_hospital_gets_its_kit_and_renews_it(node: Path, tmp_path: Path) -> None:
    ca_digest = provision.read_ca_fingerprint(node.with_name("ca"))
    init = ["init", "--folder", tmp_path / "site", "--name", "hospital-1", "--network", NETWORK]
    assert "--ca-fingerprint is missing" in error_message(command(hospital_cli.app, *init))
    init += ["--data", tmp_path, "--ca-fingerprint"]
    assert "ca_fingerprint" in error_message(command(hospital_cli.app, *init, "12:34"))
    request = parse_data(command(hospital_cli.app, *init, UNKNOWN_FINGERPRINT))
    assert parse_data(command(hospital_cli.app, *init, UNKNOWN_FINGERPRINT)) == request
    assert "--ca-fingerprint" in error_message(command(hospital_cli.app, *init, ca_digest))
    file = Path(request["config"])
    at_home = HospitalSettings.read(file).model_copy(update={"data_folder": Path("/home/ada/records")})
    assert "ProtectHome=read-only" in render_hospital_units(file, at_home)["collegium-hospital.service"]
    with pytest.raises(InvalidInputError, match="no certificate yet"):
        prepare_kit(HospitalSettings.read(file), file)

    assert f"not {UNKNOWN_FINGERPRINT}" in error_message(
        certify(node, "hospital-1", request["request"], UNKNOWN_FINGERPRINT)
    )
    result = parse_data(certify(node, "hospital-1", request["request"], request["fingerprint"]))[
        "signed_file"
    ]
    Path(result).rename(request["signed_file"])
    with pytest.raises(InvalidInputError, match="not issued"):
        prepare_kit(HospitalSettings.read(file), file)
    hospital = HospitalSettings.read(
        set_settings(file, ca_fingerprint=ca_digest.lower().removeprefix("sha256:"))
    )
    assert not hospital.has_kit
    kit = prepare_kit(hospital, file)
    assert (kit.role, kit.name, kit.server_address()) == (Role.SITE, "hospital-1", ("localhost", 8102))
    assert SiteFile.load(kit.site_files_folder, "hospital-1").policy_file == Path(request["policy"])
    assert json.loads((kit.folder / "local" / "resources.json").read_bytes())["allow_log_streaming"] is False

    old_key = kit.key_file.read_bytes()
    again = parse_data(command(hospital_cli.app, "renew", "--config", file))
    assert prepare_kit(hospital, file).key_file.read_bytes() == old_key
    result = parse_data(certify(node, "hospital-1", again["request"], again["fingerprint"]))["signed_file"]
    Path(result).rename(again["signed_file"])
    assert prepare_kit(hospital, file).key_file.read_bytes() != old_key
    assert kit.has_matching_key()


@pytest.mark.parametrize(
    ("name", "role"),
    [("hospital-2", Role.SITE), ("localhost", Role.SITE), ("one@aurora.example", Role.ADMIN)],
)
def test_hospital_cannot_be_certified_under_another_identity(
    node: Path, tmp_path: Path, name: str, role: Role
) -> None:
    """The hospital's request claims to be from another hospital, the server or a node."""
    (request := tmp_path / "sent.zip").write_bytes(provision.create_request(tmp_path, NETWORK, name, role))
    key = provision.read_request(request.read_bytes()).public_key_sha256
    assert f"{role} {name}, not hospital-1" in error_message(certify(node, "hospital-1", request, key))
    if name != "hospital-2":
        assert "not among" in error_message(certify(node, name, request, key))


def test_invalid_request_is_not_certified(node: Path, tmp_path: Path) -> None:
    (tmp_path / "none.zip").write_bytes(b"not a zip")
    assert "collegium hospital init" in error_message(
        certify(node, "hospital-1", tmp_path / "none.zip", UNKNOWN_FINGERPRINT)
    )
    with pytest.raises(InvalidInputError, match="already"):
        provision.create_ca(node.with_name("ca"), NETWORK, "localhost", 8102)
