"""The demo's folder: it removes only what it made itself, and says nothing secret in its logs."""

from io import StringIO
from pathlib import Path

import pytest
from rich.console import Console

from collegium.cli.output import CommandError
from deploy.demo import run
from deploy.demo.cli import new_run_folder
from deploy.demo.profile import PROFILES, InnerMode
from deploy.demo.run import DemoOptions, DemoRun
from deploy.demo.services import HubAddresses


def test_a_runs_folder_is_replaced(tmp_path: Path) -> None:
    with new_run_folder(tmp_path / "run") as layout:
        layout.report.write_text("old")
    with new_run_folder(tmp_path / "run") as layout:
        assert not layout.report.exists()


def test_an_empty_folder_is_taken(tmp_path: Path) -> None:
    (tmp_path / "run").mkdir()
    with new_run_folder(tmp_path / "run") as layout:
        assert layout.logs.is_dir()


@pytest.mark.parametrize("name", ["logs/thesis.txt", "keys/mine", "report.json"])
def test_somebody_elses_folder_is_left_alone(tmp_path: Path, name: str) -> None:
    precious = tmp_path / "run" / name
    precious.parent.mkdir(parents=True, exist_ok=True)
    precious.write_text("precious")
    with pytest.raises(CommandError) as raised, new_run_folder(tmp_path / "run"):
        pass
    assert raised.value.code == "foreign_folder"
    assert precious.read_text() == "precious"


def test_the_logs_are_their_owners(tmp_path: Path) -> None:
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
    monkeypatch.setattr(run, "BIN", tmp_path)
    output = StringIO()
    options = DemoOptions(seed=1, inner=InnerMode.SIMULATOR, baselines=False, model_cache=tmp_path)
    with new_run_folder(tmp_path / "run") as layout:
        job = DemoRun(PROFILES["tiny"], layout, options, Console(file=output))
        job.say_where_the_dashboard_is()
        logged = "".join(file.read_text() for file in layout.logs.iterdir())
    assert "ticket=secret" in output.getvalue()
    assert logged == "a warning\n"
