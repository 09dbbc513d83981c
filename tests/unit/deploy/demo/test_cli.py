"""The demo deletes only folders that it created, and writes no secrets to its logs."""

import os
from pathlib import Path

import pytest
from typer.testing import CliRunner

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError
from deploy.consortium.deployed import hub
from deploy.consortium.deployed.services import HubAddresses
from deploy.demo import cli
from deploy.demo.cli import new_run_folder


def test_earlier_run_folder_is_replaced(tmp_path: Path) -> None:
    with new_run_folder(tmp_path / "run") as layout:
        layout.report.write_text("old")
    with new_run_folder(tmp_path / "run") as layout:
        assert not layout.report.exists()


def test_empty_folder_is_accepted(tmp_path: Path) -> None:
    (tmp_path / "run").mkdir()
    with new_run_folder(tmp_path / "run") as layout:
        assert layout.logs.is_dir()


@pytest.mark.parametrize("name", ["logs/thesis.txt", "keys/mine", "report.json"])
def test_unrelated_folder_is_not_deleted(tmp_path: Path, name: str) -> None:
    precious = tmp_path / "run" / name
    precious.parent.mkdir(parents=True, exist_ok=True)
    precious.write_text("precious")
    with pytest.raises(CommandError) as raised, new_run_folder(tmp_path / "run"):
        pass
    assert raised.value.code == "foreign_folder"
    assert precious.read_text() == "precious"


def test_logs_are_private(tmp_path: Path) -> None:
    with new_run_folder(tmp_path / "run") as layout:
        modes = {folder.stat().st_mode & 0o777 for folder in (layout.logs, layout.keys, layout.tokens)}
    assert modes == {0o700}


def test_the_sign_in_link_is_shown_and_not_logged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    collegium = tmp_path / "collegium"
    collegium.write_text("""#!/bin/sh
echo '{"data": {"url": "http://127.0.0.1/login?ticket=secret"}}'
echo "a warning" >&2
""")
    collegium.chmod(0o700)
    monkeypatch.setattr(hub, "BIN", tmp_path)
    with new_run_folder(tmp_path / "run") as layout:
        instructions = hub.LocalHub(layout, HubAddresses.allocate()).sign_in_instructions()
        logged = "".join(file.read_text() for file in layout.logs.iterdir())
    assert "ticket=secret" in instructions
    assert logged == "a warning\n"


def test_a_folder_without_a_finished_run_is_not_reopened_or_emptied(tmp_path: Path) -> None:
    with new_run_folder(tmp_path / "run") as layout:
        pass
    for option in (["--reopen"], ["--approve-task", "0x" + "ee" * 32]):
        result = CliRunner().invoke(cli.app, [*option, "--out", str(layout.folder)])
        assert (result.exit_code, result.stdout) == (ExitCode.BAD_INPUT, "")
        assert str(layout.folder) in result.stderr
    assert layout.logs.is_dir()


def test_without_anvil_and_npm_the_demo_names_both(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("deploy.hub.builtin_chain.anvil._NPM_FOLDERS", "nowhere")
    monkeypatch.setenv("PATH", str(tmp_path))
    result = CliRunner().invoke(cli.app, ["--out", str(tmp_path / "run")])
    assert (result.exit_code, result.stdout) == (ExitCode.FAILED, "")
    assert "npm" in result.stderr
    assert not (tmp_path / "run").exists()


def test_too_little_memory_is_reported_before_an_earlier_run_is_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with new_run_folder(tmp_path / "run") as layout:
        layout.report.write_text("{}")
    monkeypatch.setattr(os, "environ", os.environ.copy())
    monkeypatch.setattr("tier_local.site.policy.resources.measure_free_bytes", lambda: 5_000_000_000)
    result = CliRunner().invoke(cli.app, ["--out", str(layout.folder)])
    assert (result.exit_code, "5.0 GB" in result.stderr) == (ExitCode.FAILED, True)
    assert layout.report.exists()
