"""Tests for hub.toml and the files generated from it."""

import re
import subprocess
from pathlib import Path

import pytest

from collegium.common.database.engine import open_engine
from contracts.errors import ProtocolError
from contracts.versions import HUB_SETTINGS
from deploy.hub.settings_file import initial_settings, render_settings_file
from deploy.hub.units import render_units
from orchestrator.common.settings_file import DEFAULT_FILE
from orchestrator.settings import Settings, SettingsError, build_settings, load_settings
from tests.support.programs import require_program

SCHEMA = f'schema = "{HUB_SETTINGS.tag}"'


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    file = tmp_path / "Büro 100%41 ?" / "hub.toml"
    file.parent.mkdir()
    monkeypatch.setenv("COLLEGIUM_CONFIG", str(file))
    return file


def test_windows_file_is_read_and_paths_are_relative_to_it(config: Path) -> None:
    config.write_bytes(f'\ufeffport = 81\r\nrelayer_key_file = "schlüssel/a b"\r\n{SCHEMA}\r\n'.encode())
    settings = load_settings()
    assert (settings.port, settings.relayer_key_file) == (81, config.parent / "schlüssel" / "a b")
    assert settings.artifact_folder == config.parent / "artifacts"
    engine = open_engine(settings.database_url)
    engine.connect().close()
    engine.dispose()
    assert (config.parent / "collegium.sqlite3").exists()


def test_environment_overrides_the_file(config: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config.write_text(f'port = 81\nartifact_folder = "there"\n{SCHEMA}')
    monkeypatch.setenv("COLLEGIUM_PORT", "82")
    monkeypatch.setenv("COLLEGIUM_ARTIFACT_FOLDER", "here")
    assert (load_settings().port, load_settings().artifact_folder) == (82, Path("here"))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('rpc_uri = "x"', "'rpc_uri'.*rpc_url"),
        ("COLLEGIUM_PORT = 1", "mean port"),
        ('port = "lots"', "port in .*hub.toml"),
        ("\nrpc_url = https://secret", r"line 2"),
        (None, "cannot be read"),
    ],
)
def test_invalid_setting_is_named(config: Path, text: str | None, expected: str) -> None:
    if text is not None:
        config.write_text(f"{text}\n{SCHEMA}")
    with pytest.raises((ProtocolError, SettingsError), match=expected) as raised:
        load_settings()
    assert "secret" not in str(raised.value)


def test_new_file_documents_every_setting_and_its_value(config: Path) -> None:
    text = render_settings_file(initial_settings(config, {}))
    assert re.findall(r"^# .*\n#?(\w+) = ", text, re.MULTILINE) == ["schema", *Settings.model_fields]
    config.write_text(text)
    as_written = load_settings()
    config.write_text(re.sub(r'^#(?=\w+ = (?!""))', "", text, flags=re.MULTILINE))
    assert load_settings() == as_written


@pytest.mark.system
def test_systemd_accepts_the_units_and_rates_them_hardened(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A developer's interpreter may be in a home folder, which the services would then have to see.
    monkeypatch.setattr("sys.executable", "/usr/bin/python3")
    require_program("systemd-analyze")
    values = initial_settings(DEFAULT_FILE, {"user": "collegium", "state_folder": "/srv/Büro 100%"})
    files = []
    for file, text in render_units(build_settings(values, DEFAULT_FILE), DEFAULT_FILE).items():
        files.append(tmp_path / file.name)
        files[-1].write_bytes(text)
    verified = subprocess.run(["systemd-analyze", "verify", *files], capture_output=True, text=True)
    assert (verified.returncode, verified.stderr) == (0, "")
    services = [file for file in files if file.suffix == ".service"]
    assert len(services) == 4
    # An exposure of at most 2.5 of 10; a unit without hardening has 9.6.
    command = ["systemd-analyze", "security", "--offline=true", "--threshold=25", *services]
    judged = subprocess.run(command, capture_output=True, text=True)
    assert judged.returncode == 0, re.findall("Overall.*", judged.stdout)


def test_empty_string_means_unset(config: Path) -> None:
    settings = build_settings({"ca_file": "", "second_rpc_url": ""}, config)
    assert (settings.ca_file, settings.second_rpc_url) == (None, None)
