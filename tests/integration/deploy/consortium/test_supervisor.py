"""The demo's supervisor with real processes."""

import os
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import psutil
import pytest

from deploy.consortium.deployed.hosts import THIS_MACHINE, Host
from deploy.consortium.deployed.services import BIN
from deploy.consortium.deployed.supervisor import (
    ConsortiumError,
    ConsortiumTimeoutError,
    DaemonExitedError,
    Supervisor,
)

SLEEPER = [sys.executable, "-c", "import time; print('up', flush=True); time.sleep(600)"]
STUBBORN = [
    sys.executable,
    "-c",
    "import signal, time; signal.signal(15, signal.SIG_IGN); print('up', flush=True); time.sleep(600)",
]
FAILING = [sys.executable, "-c", "print('the disk is full'); raise SystemExit(3)"]


@pytest.fixture
def supervisor(tmp_path: Path) -> Iterator[Supervisor]:
    supervisor = Supervisor(tmp_path, {"PATH": "/usr/bin"})
    yield supervisor
    supervisor.stop()


def start(
    supervisor: Supervisor,
    name: str,
    command: list[str],
    ready: Callable[[], bool],
    timeout_s: float,
    **options: Any,
) -> None:
    supervisor.launch(name, command, **options)
    supervisor.wait_for(ready, f"{name} to be ready", timeout_s)


def log_says_up(folder: Path, name: str) -> bool:
    log = folder / f"{name}.log"
    return log.exists() and "up" in log.read_text()


def test_a_daemon_runs_until_it_is_stopped(tmp_path: Path, supervisor: Supervisor) -> None:
    start(supervisor, "sleeper", SLEEPER, ready=lambda: log_says_up(tmp_path, "sleeper"), timeout_s=10)
    pid = supervisor.processes()["sleeper"]
    assert Path(f"/proc/{pid}").exists()
    supervisor.check()
    supervisor.stop()
    assert not Path(f"/proc/{pid}").exists()


def test_a_daemon_that_ignores_sigterm_is_killed(
    tmp_path: Path, supervisor: Supervisor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("deploy.consortium.deployed.supervisor.STOP_GRACE_S", 0.2)
    start(supervisor, "stubborn", STUBBORN, ready=lambda: log_says_up(tmp_path, "stubborn"), timeout_s=10)
    pid = supervisor.processes()["stubborn"]
    supervisor.stop()
    assert not Path(f"/proc/{pid}").exists()


def test_a_dead_daemon_is_named_with_the_end_of_its_log(supervisor: Supervisor) -> None:
    with pytest.raises(DaemonExitedError, match=r"database .* code 3; (.|\n)*the disk is full"):
        start(supervisor, "database", FAILING, ready=lambda: False, timeout_s=10)


def test_waiting_has_a_deadline(tmp_path: Path, supervisor: Supervisor) -> None:
    with pytest.raises(ConsortiumTimeoutError, match="sleeper"):
        start(supervisor, "sleeper", SLEEPER, ready=lambda: False, timeout_s=0.3)


def test_a_failed_command_shows_the_end_of_its_log(tmp_path: Path) -> None:
    commands = Supervisor(tmp_path, {})
    with pytest.raises(ConsortiumError, match=r"exit code 3; (.|\n)*the disk is full"):
        commands.run("migrate", FAILING, timeout_s=10)


def test_command_is_killed_at_its_timeout(tmp_path: Path) -> None:
    commands = Supervisor(tmp_path, {})
    with pytest.raises(ConsortiumTimeoutError, match="sleeper"):
        commands.run("sleeper", SLEEPER, timeout_s=0.5)


def test_command_gets_its_environment_and_returns_its_output(tmp_path: Path) -> None:
    commands = Supervisor(tmp_path, {"COLOUR": "red", "SIZE": "1"})
    code = "import json, os; print(json.dumps([os.environ['COLOUR'], os.environ['SIZE']]))"
    output = commands.run(
        "printer", [sys.executable, "-c", code], timeout_s=10, environment={"COLOUR": "blue"}
    )
    assert output == '["blue", "1"]\n'


def test_daemons_and_commands_run_on_their_host(tmp_path: Path, supervisor: Supervisor) -> None:
    elsewhere = Host("192.0.2.1", ("env", "PLACE=elsewhere"))
    tell = [sys.executable, "-c", "import os, time; print(os.environ['PLACE'], flush=True); time.sleep(600)"]
    log = tmp_path / "teller.log"
    start(
        supervisor,
        "teller",
        tell,
        ready=lambda: log.exists() and log.read_text() == "elsewhere\n",
        timeout_s=10,
        host=elsewhere,
    )
    output = Supervisor(tmp_path, {"PATH": "/usr/bin"}).run(
        "printer", ["sh", "-c", "echo $PLACE"], timeout_s=10, host=elsewhere
    )
    assert output == "elsewhere\n"


@pytest.mark.parametrize("host", [THIS_MACHINE, Host(command_prefix=("env", "PLACE=elsewhere"))])
def test_host_detects_a_listening_port(host: Host) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        assert host.accepts_connections(port)
    assert not host.accepts_connections(port)
    assert not host.accepts_connections(port, "127.0.0.2")


def test_commands_are_forked_from_one_server_which_ends_with_the_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "deploy.consortium.deployed.supervisor.list_modules", lambda **_: ["collegium.cli.main"]
    )
    collegium, others = str(BIN / "collegium"), set(psutil.Process().children())
    commands = Supervisor(tmp_path, os.environ)
    with ExitStack() as stack:
        stack.callback(commands.stop)
        commands.share_imports(trains=False)
        version = commands.run("version", [collegium, "--version"], timeout_s=120, secret_output=True)
        assert version.startswith("collegium")
        with pytest.raises(ConsortiumError, match="nonsense"):
            commands.run("wrong", [collegium, "nonsense"], timeout_s=120)
        assert len(set(psutil.Process().children()) - others) == 1
        assert (tmp_path / "version.log").read_text() == ""
    assert set(psutil.Process().children()) == others
