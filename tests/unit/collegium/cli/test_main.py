"""Tests for the ``collegium`` command: JSON envelopes, exit codes, plugin commands and lazy imports."""

import json
import os
import subprocess
import sys
from importlib.metadata import EntryPoint, entry_points, version
from pathlib import Path

import pytest
import typer
from pydantic import BaseModel
from typer.core import TyperArgument
from typer.testing import CliRunner

from collegium.cli import main, plugins
from collegium.cli.catalog import CATALOG
from collegium.cli.main import app
from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandGroup, list_result
from orchestrator.migrations.migrate import migrate

runner = CliRunner()

example = typer.Typer()
task_commands = typer.Typer()


@example.command()
def only(number: int = 1) -> None:
    """The only command of a plugin app."""
    typer.echo(f"number {number}")


@task_commands.command("sign")
def sign() -> None:
    """A task command from another package."""
    typer.echo("signed")


@task_commands.command("watch")
def other_watch() -> None:
    """A plugin command whose name collides with the built-in one."""
    typer.echo("hidden")


@pytest.fixture
def other_packages(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    loaded: list[str] = []

    class Recorded(EntryPoint):
        def load(self) -> object:
            loaded.append(self.name)
            return super().load()

    monkeypatch.setitem(sys.modules, "commands_of_tests", sys.modules[__name__])
    entries = (
        Recorded("example", "commands_of_tests:example", plugins.ENTRY_POINT_GROUP),
        Recorded("task", "orchestrator.cli.task:app", plugins.ENTRY_POINT_GROUP),
        Recorded("hub", "package_that_is_absent.cli:app", plugins.ENTRY_POINT_GROUP),
        Recorded("task.plugin", "commands_of_tests:task_commands", plugins.ENTRY_POINT_GROUP),
        Recorded("absent", "package_that_is_absent.cli:app", plugins.ENTRY_POINT_GROUP),
    )
    monkeypatch.setattr(plugins, "entry_points", lambda group: entries)
    return loaded


@pytest.mark.parametrize("words", ["verfy", "task lst", "council treasury fnd"])
def test_mistyped_command_gets_one_suggestion(words: str) -> None:
    result = runner.invoke(app, words.split(), env={"COLUMNS": "200"})
    assert result.exit_code == ExitCode.BAD_INPUT
    assert result.stderr.count("Did you mean") == 1


def test_help_lists_other_packages_without_loading_them(other_packages: list[str]) -> None:
    shown = runner.invoke(app, ["--help"])
    assert shown.exit_code == 0
    for name in ("task", "hub", "example", "absent"):
        assert name in shown.stdout
    assert other_packages == []


def test_a_command_of_another_package_runs(other_packages: list[str]) -> None:
    done = runner.invoke(app, ["example", "--number", "3"])
    assert (done.exit_code, done.stdout) == (0, "number 3\n")
    assert other_packages == ["example"]


def test_plugin_and_builtin_commands_share_a_group(other_packages: list[str]) -> None:
    assert runner.invoke(app, ["task", "sign"]).stdout == "signed\n"
    shown = runner.invoke(app, ["task", "--help"]).stdout
    assert "sign" in shown
    assert "watch" in shown
    own = runner.invoke(app, ["task", "watch", "--help"])
    assert "--round" in own.stdout


def test_command_of_an_uninstalled_package_fails(other_packages: list[str]) -> None:
    done = runner.invoke(app, ["absent"])
    assert done.exit_code == ExitCode.FAILED
    assert "package_that_is_absent" in done.stderr


def test_a_missing_extra_is_named(other_packages: list[str]) -> None:
    done = runner.invoke(app, ["hub"])
    assert (done.exit_code, done.stdout) == (ExitCode.FAILED, "")
    assert "collegium[hub]" in done.stderr


def test_a_missing_extra_is_named_when_a_command_imports_it_late(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "uvicorn", None)
    done = runner.invoke(app, ["hub", "start", "--only=api"])
    assert done.exit_code == ExitCode.FAILED
    assert "collegium[hub]" in done.stderr


def test_every_command_has_a_description() -> None:
    entries = entry_points(group=plugins.ENTRY_POINT_GROUP)
    assert {entry.name.partition(".")[0] for entry in entries} == CATALOG.keys()


def test_help_fits_one_screen_and_starts_with_the_front_door() -> None:
    lines = runner.invoke(app, ["--help"]).stdout.splitlines()
    assert len(lines) <= 30
    assert max(map(len, lines)) <= 80
    listed = [line.split()[0] for line in lines if line.startswith(" ")]
    assert listed[:8] == ["draft", "check", "simulate", "evaluate", "predict", "chat", "export", "submit"]
    assert set(listed) == {*CATALOG, "--version", "--profile"}


def test_every_positional_argument_has_help() -> None:
    commands = [each for name in CATALOG for each in plugins._walk(plugins.load_command(name))]
    arguments = [(each, p) for each in commands for p in each.params if isinstance(p, TyperArgument)]
    assert arguments
    assert [(each.name, p.name) for each, p in arguments if not p.help] == []
    assert "Parquet" in runner.invoke(app, ["check", "--help"]).stdout


def test_version_option_prints_the_package_version() -> None:
    result = runner.invoke(app, ["--version"])
    assert (result.exit_code, result.stdout) == (0, f"collegium {version('collegium')}\n")


def test_an_unknown_command_is_bad_usage(other_packages: list[str]) -> None:
    assert runner.invoke(app, ["nothing"]).exit_code == ExitCode.BAD_INPUT
    assert runner.invoke(app, ["task", "nothing"]).exit_code == ExitCode.BAD_INPUT


def test_results_go_to_stdout_as_text_or_as_one_envelope(tmp_path: Path) -> None:
    command = ["council", "key", "--out", str(tmp_path / "key")]
    plain = runner.invoke(app, command)
    assert plain.stderr == ""
    envelope = json.loads(runner.invoke(app, [*command, "--json"]).stdout)
    assert envelope["ok"]
    assert envelope["data"]["address"] in plain.stdout


def test_errors_go_to_stderr() -> None:
    done = runner.invoke(app, ["task", "list"])
    assert (done.exit_code, done.stdout) == (ExitCode.BAD_INPUT, "")
    assert done.stderr.startswith("error: ")


@pytest.mark.parametrize("count", [0, 2])
def test_a_list_prints_one_line_for_each_item_on_stdout(count: int) -> None:
    class Row(BaseModel):
        number: int

    rows = [Row(number=number) for number in range(count)]
    group = CommandGroup()
    group.result_command("list")(lambda: list_result(rows, lambda row: f"row {row.number}", "none"))
    done = runner.invoke(group, [])
    assert done.stdout.splitlines() == [f"row {number}" for number in range(count)]
    assert done.stderr == ("" if count else "none\n")


@pytest.mark.parametrize(
    ("arguments", "code", "expected"),
    [
        (["api", "list_nodes"], "no_hub", "--url and --token-file"),
        (
            ["task", "watch", "--task", "1", "--url", "http://127.0.0.1:9", "--token-file", "no"],
            "bad_token_file",
            "no",
        ),
        (
            [
                *("submit", "no"),
                *("--url", "http://127.0.0.1:9", "--token-file", os.devnull),
            ],
            "bad_file",
            "no: No such file",
        ),
    ],
)
def test_bad_input_is_reported_with_its_code(
    arguments: list[str], code: str, expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("COLLEGIUM_RPC_URL", raising=False)
    done = runner.invoke(app, [*arguments, "--json"])
    assert done.exit_code == ExitCode.BAD_INPUT, done.output
    envelope = json.loads(done.stdout)
    assert (envelope["ok"], envelope["error"]["code"]) == (False, code)
    assert expected in envelope["error"]["message"]
    assert expected in done.stderr


def test_unreachable_hub_is_reported(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("collegium_x")
    done = runner.invoke(
        app,
        [
            "api",
            "list_nodes",
            "--url",
            "http://127.0.0.1:9",
            "--token-file",
            str(tmp_path / "token"),
            "--json",
        ],
    )
    assert done.exit_code == ExitCode.FAILED
    assert json.loads(done.stdout)["error"]["code"] == "unreachable"
    assert "collegium_x" not in done.output


def test_daemons_name_their_missing_settings(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("COLLEGIUM_MODE", "development")
    monkeypatch.setenv("COLLEGIUM_DEPLOYMENT_FILE", str(tmp_path / "none.json"))
    monkeypatch.setenv("COLLEGIUM_DATABASE_URL", f"sqlite:///{tmp_path}/hub.sqlite3")

    def error_output(component: str) -> str:
        done = runner.invoke(app, ["hub", "start", "--only", component])
        assert done.exit_code == ExitCode.BAD_INPUT
        return done.stderr

    assert "collegium hub upgrade" in error_output("worker")
    assert "COLLEGIUM_DEPLOYMENT_FILE" in error_output("api")
    migrate(f"sqlite:///{tmp_path}/hub.sqlite3")
    assert "COLLEGIUM_DEPLOYMENT_FILE" in error_output("worker")


def test_help_imports_nothing_heavy() -> None:
    code = (
        "import sys; from typer.testing import CliRunner; from collegium.cli.main import app\n"
        "assert CliRunner().invoke(app, ['--help']).exit_code == 0\n"
        "heavy = {'web3', 'flwr', 'torch', 'sqlalchemy', 'fastapi', 'numpy', 'httpx', 'pydantic'}\n"
        "print(sorted(heavy & set(sys.modules)))"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True
    )
    assert done.stdout == "[]\n"


def test_commands_that_several_roles_share_load_without_any_extra() -> None:
    optional = ("torch", "nvflare", "flwr", "fastapi", "sqlalchemy", "psutil", "cryptography", "structlog")
    code = (
        f"import sys; sys.modules.update(dict.fromkeys({optional}))\n"
        "from collegium.cli.plugins import load_command\n"
        "for name in ('task', 'draft', 'council', 'audit', 'api', 'admin'): load_command(name)"
    )
    subprocess.run([sys.executable, "-c", code], timeout=60, check=True)


@pytest.mark.skipif(sys.flags.dev_mode, reason="that shows the traceback")
def test_unexpected_error_prints_one_line_without_secrets(monkeypatch: pytest.MonkeyPatch) -> None:
    def failing() -> None:
        raise RuntimeError("postgresql://ada:secret@db is odd\nand more")

    monkeypatch.setattr(main, "app", failing)

    with pytest.raises(SystemExit, match=r"RuntimeError in failing: postgresql://\[redacted\]@db is odd\nTo"):
        main.main()
