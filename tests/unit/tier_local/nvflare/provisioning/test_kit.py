"""Tests for startup kits: identity, permissions and health checks, with locally made certificates."""

import json
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from collegium.common.system.checks import Check
from tests.support.certificates import self_signed
from tests.support.local_policies import policy_fields
from tier_local.common.errors import InvalidInputError
from tier_local.hospital.doctor import hospital_checks
from tier_local.nvflare.provisioning.connection import ConnectionFailedError
from tier_local.nvflare.provisioning.hospital import (
    HospitalSettings,
    init_hospital,
    prepare_kit,
    render_settings,
)
from tier_local.nvflare.provisioning.kit import Kit, KitRole, get_subject
from tier_local.nvflare.provisioning.kit_checks import check_certificate, check_server, probe_server
from tier_local.nvflare.runners import participant
from tier_local.nvflare.runners.participant import LOG_FILE, rotate_log, serve

NOW = datetime(2026, 6, 1, tzinfo=UTC)
FILES = {
    KitRole.SERVER: ("fed_server.json", "server"),
    KitRole.SITE: ("fed_client.json", "client"),
    KitRole.ADMIN: ("fed_admin.json", "client"),
}
RESOURCES = {
    "class_allow_list": ["nvflare.app_common.np.np_trainer.NPTrainer"],
    "allow_log_streaming": True,
    "servers": [{"admin_timeout": 10.0}],
    "client": {},
    "snapshot_persistor": {"args": {"storage": {"args": {"root_dir": "/shared/snapshots"}}}},
    "components": [
        {"id": "job_scheduler", "path": "x", "args": {"max_jobs": 4}},
        {"id": "job_manager", "path": "x", "args": {"uri_root": "/shared/jobs"}},
        {"id": "site_log_streamer", "path": "x", "args": {}},
        {"id": "process_launcher", "path": "x", "args": {}},
    ],
}


def make_kit(folder: Path, role: KitRole, port: int = 8102, days: int = 100, host: str = "localhost") -> Kit:
    """Return a kit as NVFlare packages it, with a self-signed certificate."""
    startup_file, credential = FILES[role]
    startup = folder / "startup"
    startup.mkdir(parents=True)
    (folder / "local").mkdir()
    (folder / "local" / "resources.json.default").write_text(json.dumps(RESOURCES))
    startup.joinpath(startup_file).write_text(
        json.dumps(
            {"admin": {"host": host, "port": port}}
            if role is KitRole.ADMIN
            else {"servers": [{"service": {"target": f"{host}:{port}"}}]}
        )
    )
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name(
        [
            x509.NameAttribute(NameOID.COMMON_NAME, "hospital-1"),
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, "aurora"),
        ]
    )
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(NOW - timedelta(days=300))
        .not_valid_after(NOW + timedelta(days=days, hours=1))
        .sign(key, hashes.SHA256())
    )
    pem = certificate.public_bytes(serialization.Encoding.PEM)
    startup.joinpath(f"{credential}.crt").write_bytes(pem)
    startup.joinpath("rootCA.pem").write_bytes(pem)
    startup.joinpath(f"{credential}.key").write_bytes(_pem(key))
    return Kit.load(folder)


def _pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


@pytest.fixture
def site(tmp_path: Path) -> Kit:
    return make_kit(tmp_path / "kit", KitRole.SITE)


@pytest.fixture
def hospital(site: Kit, tmp_path: Path) -> HospitalSettings:
    (tmp_path / "data").mkdir()
    for name in ("train.jsonl", "heldout.jsonl"):
        (tmp_path / "data" / name).write_text('{"text": "a \\"messages\\": b", "label": "a"}\n')
    values = {"name": "hospital-1", "network": "aurora", "ca_fingerprint": "00" * 32, "data_folder": "data"}
    return init_hospital(tmp_path / "hospital.toml", render_settings(values))


def failed_checks(hospital: HospitalSettings) -> dict[str, str]:
    found: list[Check] = hospital_checks(hospital, hospital.kit.with_name("hospital.toml"), None, NOW)
    return {check.name: check.detail for check in found if check.state == "failed"}


def test_kit_identity_comes_from_its_certificate(site: Kit, tmp_path: Path) -> None:
    assert (site.name, site.role, site.server_address()) == ("hospital-1", KitRole.SITE, ("localhost", 8102))
    assert get_subject(site.certificate(), NameOID.ORGANIZATION_NAME) == "aurora"
    with pytest.raises(InvalidInputError, match="startup kit"):
        Kit.load(tmp_path)


@pytest.mark.parametrize("role", list(KitRole))
def test_nobody_may_bring_code_or_run_commands(tmp_path: Path, role: KitRole) -> None:
    kit = make_kit(tmp_path / "kit", role)
    kit.write_local_config()
    permissions = json.loads((kit.folder / "local" / "authorization.json").read_bytes())["permissions"]
    for rights in permissions.values():
        assert {right: rights[right] for right in ("byoc", "shell_commands", "operate")} == {
            "byoc": "none",
            "shell_commands": "none",
            "operate": "none",
        }


def test_site_runs_only_our_executor_and_keeps_its_logs(site: Kit) -> None:
    site.write_local_config()
    resources = json.loads((site.folder / "local" / "resources.json").read_bytes())
    assert resources["class_allow_list"] == ["tier_local.nvflare.executor.HospitalExecutor"]
    assert resources["allow_log_streaming"] is False
    paths = {component["id"]: component["path"] for component in resources["components"]}
    assert "site_log_streamer" not in paths
    assert paths["process_launcher"] == "tier_local.nvflare.launchers.SiteJobLauncher"


def test_server_runs_only_our_controller_and_keeps_its_jobs(tmp_path: Path) -> None:
    kit = make_kit(tmp_path / "kit", KitRole.SERVER)
    kit.write_local_config()
    resources = json.loads((kit.folder / "local" / "resources.json").read_bytes())
    assert resources["class_allow_list"] == ["tier_local.nvflare.controller.InnerRoundController"]
    assert "/shared" not in json.dumps(resources)
    paths = {component["id"]: component["path"] for component in resources["components"]}
    assert paths["process_launcher"] == "tier_local.nvflare.launchers.ServerJobLauncher"
    assert paths["job_scheduler"] == "tier_local.nvflare.scheduler.InnerJobScheduler"


def test_a_hospitals_doctor_names_what_is_missing(hospital: HospitalSettings) -> None:
    assert list(failed_checks(hospital)) == ["server"]
    assert "localhost:8102" in failed_checks(hospital)["server"]
    (hospital.data_folder / "heldout.jsonl").unlink()
    (hospital.data_folder / "train.jsonl").write_text('{"messages": [], "Mrs Miller": 1}\n')
    found = failed_checks(hospital)
    assert "heldout.jsonl: No such file" in found["records for voting"]
    assert "train.jsonl line 1" in found["records for training"]
    assert "Miller" not in str(found)


@pytest.mark.parametrize(("text", "state"), [(None, "note"), ("", "note"), ('{"text": "a"}', "ok")])
def test_hospital_doctor_notes_missing_test_records(
    hospital: HospitalSettings, text: str | None, state: str
) -> None:
    if text is not None:
        (hospital.data_folder / "test.jsonl").write_text(text)
    found = hospital_checks(hospital, hospital.kit.with_name("hospital.toml"), None, NOW)
    assert [check.state for check in found if check.name == "records for testing"] == [state]


def test_hospital_doctor_checks_the_policy(hospital: HospitalSettings) -> None:
    file = hospital.policy_file
    file.with_name("STOP").touch()
    assert "STOP" in failed_checks(hospital)["policy"]
    file.with_name("STOP").unlink()
    file.write_text(json.dumps(policy_fields(site="hospital-2")))
    assert "policy of hospital-2" in failed_checks(hospital)["policy"]
    file.unlink()
    assert "No such file" in failed_checks(hospital)["policy"]


@pytest.mark.parametrize("name", ["Hospital 1", "server", "a/b"])
def test_invalid_hospital_name_is_rejected(name: str) -> None:
    with pytest.raises(InvalidInputError, match=f"named {name!r}"):
        render_settings({"name": name})


@pytest.mark.parametrize(
    ("days", "state", "expected"),
    [
        (-301, "failed", "clock"),
        (0, "ok", "valid until 2026-09-09, 100 days"),
        (91, "note", "9 days: at the hospital run `collegium hospital renew` with a new invite"),
        (101, "failed", "expired on 2026-09-09"),
    ],
)
def test_certificate_validity_period_is_checked(site: Kit, days: int, state: str, expected: str) -> None:
    found = check_certificate(site, NOW + timedelta(days=days))
    assert (found.state, expected in found.detail) == (state, True), found


def test_mismatched_certificate_is_reported(site: Kit) -> None:
    site.key_file.write_bytes(_pem(ec.generate_private_key(ec.SECP256R1())))
    assert "does not match" in check_certificate(site, NOW).detail
    site.certificate_file.unlink()
    assert "cannot read" in check_certificate(site, NOW).detail


def test_server_does_not_start_with_an_expired_certificate(tmp_path: Path) -> None:
    with pytest.raises(InvalidInputError, match=r"expired on .*collegium node renew"):
        serve(make_kit(tmp_path, KitRole.SERVER, days=-200))


def test_a_server_needs_its_name(tmp_path: Path) -> None:
    (found,) = check_server(make_kit(tmp_path, KitRole.ADMIN, host="fl.invalid"), NOW, must_run=False)
    assert (found.state, "DNS" in found.detail) == ("failed", True)


def test_kit_log_size_is_limited(site: Kit, monkeypatch: pytest.MonkeyPatch) -> None:
    """The writer continues, and the most recent part is kept."""
    monkeypatch.setattr(participant, "MAX_LOG_BYTES", 10)
    log = site.folder / LOG_FILE
    rotate_log(site)
    with log.open("ab", buffering=0) as file:
        for line in (b"first line\n", b"second line\n", b"third\n"):
            file.write(line)
            rotate_log(site)
    assert log.read_bytes() == b"third\n"
    assert log.with_name(f"{LOG_FILE}.1").read_bytes() == b"second line\n"


def test_site_set_to_cuda_does_not_start_without_device_files(
    hospital: HospitalSettings, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tier_local.common.devices._DEVICE_FOLDER", tmp_path)
    hospital = hospital.model_copy(update={"device": "cuda"})
    for name in ("nvidiactl", "nvidia-uvm"):
        with pytest.raises(InvalidInputError, match=name):
            prepare_kit(hospital, tmp_path / "hospital.toml")
        (tmp_path / name).touch()
    assert prepare_kit(hospital, tmp_path / "hospital.toml").name == hospital.name


def test_tls_inspection_is_recognized(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    inspector = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    inspector.load_cert_chain(*self_signed(tmp_path, "proxy.example"))
    near, far = socket.socketpair()
    monkeypatch.setattr(socket, "create_connection", lambda *_: near)
    with ThreadPoolExecutor() as pool:
        pool.submit(inspector.wrap_socket, far, server_side=True)
        with near, pytest.raises(ConnectionFailedError) as raised:
            probe_server(make_kit(tmp_path, KitRole.SITE, host="localhost"))
    assert raised.value.code == "untrusted_ca"
