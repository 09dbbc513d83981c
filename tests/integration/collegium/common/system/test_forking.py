"""A fork of the fork server behaves like an ordinary subprocess, and stays in its sandbox."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from collegium.common.system import forking
from collegium.common.system.processes import ProcessTree
from collegium.common.system.sandbox import Sandbox

PRELOADED = "colorsys"
DESCRIBE = f"""
import json, os, sys
print(json.dumps(dict(
    is_fork={PRELOADED!r} in sys.modules, arguments=sys.argv[1:], parent=os.getppid(), folder=os.getcwd(),
    leads_session=os.getsid(0) == os.getpid(), variables=dict(os.environ),
)))
"""


@pytest.fixture(autouse=True)
def server() -> Iterator[psutil.Process]:
    others = set(psutil.Process().children())
    with forking.fork_server([PRELOADED], {"ONLY_THE_SERVERS": "1"}):
        (started,) = set(psutil.Process().children()) - others
        yield started


def write_module(folder: Path, name: str, code: str) -> list[str]:
    (folder / f"{name}.py").write_text(code)
    return [sys.executable, "-P", "-m", name]


def run(folder: Path, command: list[str], **options: Any) -> subprocess.CompletedProcess[bytes]:
    return forking.run(command, 60, env={"PYTHONPATH": str(folder)}, stderr=subprocess.PIPE, **options)


def test_a_fork_has_the_callers_arguments_environment_folder_and_parenthood(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    done = run(tmp_path, [*write_module(tmp_path, "describe", DESCRIBE), "a b"], start_new_session=True)
    assert json.loads(done.stdout) == {
        "is_fork": True,
        "arguments": ["a b"],
        "parent": os.getpid(),
        "folder": str(tmp_path),
        "leads_session": True,
        "variables": {"PYTHONPATH": str(tmp_path)},
    }


def test_a_fork_starts_in_the_given_folder(tmp_path: Path) -> None:
    done = run(tmp_path, write_module(tmp_path, "describe", DESCRIBE), cwd=tmp_path)
    assert json.loads(done.stdout)["folder"] == str(tmp_path)


@pytest.mark.parametrize(
    "code",
    [
        "raise SystemExit(3)",
        "raise SystemExit('why')",
        "print('before'); 1 / 0",
        "import os; os.kill(os.getpid(), 9)",
        "import atexit, threading; atexit.register(print, 'last'); threading.Timer(0.1, print, 'a').start()",
    ],
)
def test_a_fork_ends_as_the_interpreter_would(tmp_path: Path, code: str) -> None:
    command = write_module(tmp_path, "ending", code)
    forked = run(tmp_path, command)
    plain = subprocess.run(command, env={"PYTHONPATH": str(tmp_path)}, capture_output=True, check=False)
    assert (forked.returncode, forked.stdout) == (plain.returncode, plain.stdout)
    assert forked.stderr.splitlines()[-1:] == plain.stderr.splitlines()[-1:]


def test_a_fork_runs_its_own_finalizers_but_not_those_that_it_inherits(tmp_path: Path) -> None:
    finalize = "import sys, weakref; weakref.finalize(sys, print, __file__.rpartition('/')[2])"
    outer = f"""{finalize}
from collegium.common.system import forking
forking.keep_fork_server()
forking.popen({write_module(tmp_path, "inner", finalize)}).wait()
"""
    assert run(tmp_path, write_module(tmp_path, "outer", outer)).stdout.split() == [b"inner.py", b"outer.py"]


def test_a_process_tree_finds_and_kills_a_fork(tmp_path: Path) -> None:
    command = write_module(tmp_path, "sleeper", "import time; time.sleep(600)")
    with ProcessTree() as tree:
        process = forking.popen(command, env=tree.environment({"PYTHONPATH": str(tmp_path)}))
        assert tree.members() == [process.pid]
        assert psutil.Process(process.pid).cmdline() == command
    assert process.wait(60) == -signal.SIGKILL


def test_the_forks_of_a_sandboxed_fork_stay_in_its_sandbox(tmp_path: Path) -> None:
    (modules := tmp_path / "modules").mkdir()
    (secret := tmp_path / "secret").write_text("key")
    inner = write_module(modules, "inner", f"{DESCRIBE}\nopen({str(secret)!r})")
    outer = f"""
from collegium.common.system import forking
forking.keep_fork_server()
raise SystemExit(forking.popen({inner!r}).wait())
"""
    done = run(modules, Sandbox(read=(modules,)).command(write_module(modules, "outer", outer)))
    assert json.loads(done.stdout)["is_fork"]
    assert (done.returncode, b"PermissionError" in done.stderr) == (1, True)


def test_a_child_that_sandboxes_itself_cannot_use_its_parents_server(tmp_path: Path) -> None:
    inner = write_module(tmp_path, "describe", DESCRIBE)
    outer = f"""
import os
from collegium.common.system import forking
forking.keep_fork_server()
os.wait() if os.fork() else forking.popen({inner!r}).wait()
"""
    assert not json.loads(run(tmp_path, write_module(tmp_path, "outer", outer)).stdout)["is_fork"]


def test_a_supervisor_keeps_no_fork_server_and_restarts_a_child_without_one(tmp_path: Path) -> None:
    inner = f"""
import os, signal, sys, time, psutil
while len(psutil.Process(os.getppid()).children()) > 1:
    time.sleep(0.01)
print(is_fork := {PRELOADED!r} in sys.modules, flush=True)
is_fork or os.kill(os.getppid(), signal.SIGTERM)
"""
    outer = f"""
from collegium.common.system import forking
from collegium.common.system.supervisor import Program, RestartPolicy, supervise
forking.keep_fork_server()
supervise([Program("child", {write_module(tmp_path, "inner", inner)!r})], RestartPolicy(initial_delay_s=0))
"""
    assert run(tmp_path, write_module(tmp_path, "outer", outer)).stdout.split()[:2] == [b"True", b"False"]


def test_a_fork_does_not_inherit_its_supervisors_signal_handlers(tmp_path: Path) -> None:
    inner = write_module(tmp_path, "inner", "import signal; signal.raise_signal(signal.SIGTERM)")
    outer = f"""
import signal
from collegium.common.system import forking
signal.signal(signal.SIGTERM, lambda *_: None)
forking.keep_fork_server()
print(forking.popen({inner!r}).wait())
"""
    assert int(run(tmp_path, write_module(tmp_path, "outer", outer)).stdout) == -signal.SIGTERM


def test_subprocesses_still_start_after_the_server_was_killed(tmp_path: Path, server: psutil.Process) -> None:
    server.kill()
    assert not json.loads(run(tmp_path, write_module(tmp_path, "describe", DESCRIBE)).stdout)["is_fork"]
