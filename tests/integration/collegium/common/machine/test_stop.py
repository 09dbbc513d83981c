"""`stop` ends what `start` runs in the foreground, and nothing else. `tests/deploy` covers systemd."""

import json
import multiprocessing
import os
import signal
from collections.abc import Callable, Iterator
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from collegium.cli.main import app
from collegium.common.machine import services
from collegium.common.system.settings_file import MachineRole

Start = Callable[..., BaseProcess]


@pytest.fixture
def start() -> Iterator[Start]:
    context, started = multiprocessing.get_context("fork"), []

    def start_service(role: MachineRole, folder: Path, handler: Any = signal.SIG_DFL) -> BaseProcess:
        def serve() -> None:
            signal.signal(signal.SIGTERM, handler)
            services.mark_as_service(role, folder / f"{role}.toml")
            is_ready.set()
            signal.pause()

        is_ready = context.Event()
        started.append(process := context.Process(target=serve))
        process.start()
        assert is_ready.wait(60)
        return process

    yield start_service
    for process in started:
        process.kill()
        process.join()


def stop(role: str, folder: Path) -> Any:
    result = CliRunner().invoke(app, [role, "stop", "--config", str(folder / f"{role}.toml"), "--json"])
    return json.loads(result.stdout)


@pytest.mark.parametrize("role", ["hub", "node", "hospital"])
def test_stop_ends_only_its_installations_processes(role: str, start: Start, tmp_path: Path) -> None:
    (tmp_path / "other").mkdir()
    own = [start(role, tmp_path) for _ in range(2)]
    others = [start(role, tmp_path / "other"), start("node" if role == "hub" else "hub", tmp_path)]
    assert stop(role, tmp_path)["ok"]
    assert [each.exitcode for each in own + others] == [-signal.SIGTERM] * 2 + [None] * 2
    assert stop(role, tmp_path)["ok"], "nothing runs"


def test_stop_gives_up_on_a_process_that_stays(
    start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(services, "STOP_TIMEOUT_S", 0.1)
    start("node", tmp_path, signal.SIG_IGN)
    assert stop("node", tmp_path)["error"]["code"] == "still_running"


@pytest.mark.parametrize("uid", [0, 1000])
def test_stop_asks_systemd_only_for_the_units_of_this_installation(
    uid: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    commands: list[tuple[str, ...]] = []
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    monkeypatch.setattr(services, "has_systemd", lambda: True)
    monkeypatch.setattr(services, "SYSTEM_UNIT_FOLDER", tmp_path)
    monkeypatch.setattr(services, "run_system_command", lambda _, *command: commands.append(command))
    (tmp_path / "a.service").write_text(f"ExecStart=collegium node start --config {tmp_path}/node.toml")
    (tmp_path / "other").mkdir()
    for folder in (tmp_path / "other", Path("/"), tmp_path):
        services.stop_services("node", folder / "node.toml", ["a.service", "missing.service"])
    assert commands == [("systemctl", "stop", "a.service")]
