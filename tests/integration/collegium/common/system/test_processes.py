"""Process trees leave no orphans, whichever process is killed. Uses real processes and sessions."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from collegium.common.system import processes
from collegium.common.system.processes import MARK_VARIABLE, ProcessTree
from tests.support.processes import is_alive

DEADLINE_SECONDS = 20.0

# A daemon that leaves its session, and starts another one that ignores SIGTERM.
DAEMON = """
import signal, subprocess, sys, time
inner = "import signal, time; signal.signal(signal.SIGTERM, signal.SIG_IGN); time.sleep(600)"
subprocess.Popen([sys.executable, "-c", inner], start_new_session=True)
time.sleep(600)
"""

# A supervisor that starts two daemons in a tree, prints the tree's identity and waits to be killed.
SUPERVISOR = f"""
import os, sys, time
from pathlib import Path
from collegium.common.system.processes import ProcessTree, die_with_parent
if "exit" in sys.argv:
    die_with_parent(os.getppid(), 9)
tree = ProcessTree(scratch_folder=Path(sys.argv[1]))
for _ in range(2):
    tree.start([sys.executable, "-c", {DAEMON!r}], start_new_session=True)
while len(tree.members()) < 4:
    time.sleep(0.01)
print(tree.identity, os.getpid(), flush=True)
time.sleep(600)
"""

# A supervisor that prints its pid and follows its parent only after that has died.
LATE_SUPERVISOR = """
import os, pathlib, sys, time
parent = os.getppid()
print("-", os.getpid(), flush=True)
while os.getppid() == parent:
    time.sleep(0.01)
from collegium.common.system.processes import ParentExitedError, die_with_parent
try:
    die_with_parent(parent)
except ParentExitedError as gone:
    pathlib.Path(sys.argv[1], "said").write_text(str(gone))
"""

# The real command with imports that hang; it prints its pid when they begin.
IMPORTING_COMMAND = """
import os, runpy, sys, time

class Endless:
    def find_spec(name, path=None, target=None):
        if name == "tier_local.cli.jobs":
            print("-", os.getpid(), flush=True)
            time.sleep(600)

sys.meta_path.insert(0, Endless)
sys.argv = ["tier_local", "serve", "--exit-with-parent", str(os.getppid())]
runpy.run_module("tier_local", run_name="__main__", alter_sys=True)
"""

# A parent that starts a supervisor and waits to be killed.
PARENT_OF = """
import subprocess, sys
subprocess.run([sys.executable, "-c", {!r}, *sys.argv[1:]])
"""
PARENT = PARENT_OF.format(SUPERVISOR)


def wait_until(condition: Callable[[], bool], what: str) -> None:
    end = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        assert time.monotonic() < end, f"not within {DEADLINE_SECONDS} s: {what}"
        time.sleep(0.02)


def find_marked_processes(identity: str) -> list[int]:
    """Return the processes that carry the marker, found without the module under test."""
    found = []
    for folder in Path("/proc").iterdir():
        if folder.name.isdigit():
            try:
                environment = (folder / "environ").read_bytes()
            except OSError:
                continue
            if any(
                v.startswith(MARK_VARIABLE.encode()) and identity.encode() in v
                for v in environment.split(b"\0")
            ):
                found.append(int(folder.name))
    return found


def start_and_read_identity(script: str, *arguments: str) -> tuple[subprocess.Popen[str], str, int]:
    """Run ``script`` and return its process, the tree's identity and the tree's supervisor."""
    process = subprocess.Popen(
        [sys.executable, "-c", script, *arguments],
        stdout=subprocess.PIPE,
        text=True,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
    )
    assert process.stdout is not None
    identity, supervisor = process.stdout.readline().split()
    return process, identity, int(supervisor)


@pytest.fixture
def scratch(tmp_path: Path) -> Path:
    folder = tmp_path / "scratch"
    folder.mkdir()
    (folder / "left-over").write_text("x")
    return folder


def test_leaving_the_context_kills_daemons_in_their_own_sessions() -> None:
    with ProcessTree() as tree:
        tree.start([sys.executable, "-c", DAEMON], start_new_session=True)
        wait_until(lambda: len(tree.members()) == 2, "the daemon and its child run")
        assert sorted(tree.members()) == sorted(find_marked_processes(tree.identity))
    assert find_marked_processes(tree.identity) == []
    assert not tree.has_watchdog


def test_sigterm_is_sent_first_when_there_is_a_grace_period(tmp_path: Path) -> None:
    goodbye_file = tmp_path / "goodbye"
    polite = (
        "import signal, sys, time, pathlib\n"
        f"file = pathlib.Path({str(goodbye_file)!r})\n"
        "signal.signal(signal.SIGTERM, lambda *_: sys.exit(file.write_text('x') - 1))\n"
        "print('ready', flush=True)\n"
        "time.sleep(600)"
    )
    with ProcessTree(grace_seconds=DEADLINE_SECONDS) as tree:
        daemon = tree.start([sys.executable, "-c", polite], stdout=subprocess.PIPE)
        assert daemon.stdout is not None
        daemon.stdout.readline()
    assert goodbye_file.exists()
    assert daemon.wait() == 0


def test_process_started_during_the_grace_period_also_gets_sigterm(tmp_path: Path) -> None:
    goodbye_file = tmp_path / "goodbye"
    late = (
        "import signal, sys, time, pathlib\n"
        f"file = pathlib.Path({str(goodbye_file)!r})\n"
        "signal.signal(signal.SIGTERM, lambda *_: sys.exit(file.write_text('x') - 1))\n"
        "signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})\n"
        "time.sleep(600)"
    )
    # The signal mask is inherited, so the signal stays pending until the late process can handle it.
    stubborn = (
        "import signal, subprocess, sys, time\n"
        "def start(*_):\n"
        "    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})\n"
        f"    subprocess.Popen([sys.executable, '-c', {late!r}])\n"
        "    sys.exit(0)\n"
        "signal.signal(signal.SIGTERM, start)\n"
        "print('ready', flush=True)\n"
        "time.sleep(600)"
    )
    with ProcessTree(grace_seconds=DEADLINE_SECONDS) as tree:
        daemon = tree.start([sys.executable, "-c", stubborn], stdout=subprocess.PIPE)
        assert daemon.stdout is not None
        daemon.stdout.readline()
    assert goodbye_file.exists()
    assert daemon.wait() == 0


def test_process_is_still_tracked_during_exec(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """During exec, Linux briefly shows an empty environment, as it does for a kernel thread."""
    for pid, memory_pages in ((7, 100), (8, 0)):
        folder = tmp_path / str(pid)
        folder.mkdir()
        for name, content in (("environ", ""), ("cmdline", ""), ("statm", f"{memory_pages} 0 0")):
            (folder / name).write_text(content)
    monkeypatch.setattr(processes, "_PROC", tmp_path)
    monkeypatch.setattr(
        time, "sleep", lambda _: (tmp_path / "7" / "environ").write_text(f"{MARK_VARIABLE}=tree\0")
    )
    assert processes._marked("tree") == [7]


def test_watchdog_kills_the_tree_when_the_supervisor_is_killed(scratch: Path) -> None:
    supervisor, identity, _ = start_and_read_identity(SUPERVISOR, str(scratch))
    assert len(find_marked_processes(identity)) == 4
    supervisor.kill()
    supervisor.wait()
    wait_until(lambda: not find_marked_processes(identity), "the tree is gone")
    wait_until(lambda: not scratch.exists(), "the scratch folder is gone")


def test_supervisor_detects_a_killed_watchdog_and_can_still_stop() -> None:
    with ProcessTree() as tree:
        tree.start([sys.executable, "-c", DAEMON])
        wait_until(lambda: len(tree.members()) == 2, "the daemon and its child run")
        assert tree.has_watchdog
        tree._watchdog.kill()
        wait_until(lambda: not tree.has_watchdog, "the death is noticed")
    assert find_marked_processes(tree.identity) == []


@pytest.mark.parametrize("exits", [True, False])
def test_parent_death_optionally_kills_the_tree(scratch: Path, exits: bool) -> None:
    parent, identity, supervisor = start_and_read_identity(PARENT, str(scratch), *(["exit"] if exits else []))
    parent.kill()
    parent.wait()
    if exits:
        wait_until(lambda: not find_marked_processes(identity), "the tree is gone")
    else:
        assert len(find_marked_processes(identity)) == 4
        os.kill(supervisor, signal.SIGKILL)
        wait_until(
            lambda: not find_marked_processes(identity),
            "the watchdog of the killed supervisor ended the tree",
        )


def test_parent_death_before_tree_creation_is_detected(scratch: Path) -> None:
    parent, _, supervisor = start_and_read_identity(PARENT_OF.format(LATE_SUPERVISOR), str(scratch))
    parent.kill()
    parent.wait()
    wait_until(lambda: not is_alive(supervisor), "the supervisor has ended")
    assert str(parent.pid) in (scratch / "said").read_text()


def test_command_exits_with_its_parent_even_during_imports() -> None:
    parent, _, command = start_and_read_identity(PARENT_OF.format(IMPORTING_COMMAND))
    parent.kill()
    parent.wait()
    wait_until(lambda: not is_alive(command), "the command has ended")


@pytest.mark.parametrize("pid", [pytest.param(os.getpid(), id="own"), 1, (1 << 22) - 1, 1 << 40, 0, -1])
def test_only_the_direct_parent_is_watched(pid: int) -> None:
    script = f"from collegium.common.system.processes import die_with_parent; die_with_parent({pid})"
    # Started through an intermediate process, so that this test's pid is not the parent's either.
    between = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {script!r}])"
    done = subprocess.run(
        [sys.executable, "-c", between], capture_output=True, text=True, timeout=DEADLINE_SECONDS, check=True
    )
    assert "ParentExitedError" in done.stderr


def test_outer_tree_kills_an_inner_tree_and_its_supervisor(scratch: Path) -> None:
    with ProcessTree() as outer:
        supervisor = outer.start(
            [sys.executable, "-c", SUPERVISOR, str(scratch)],
            env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
            stdout=subprocess.PIPE,
        )
        assert supervisor.stdout is not None
        inner = supervisor.stdout.readline().split()[0].decode()
        assert len(find_marked_processes(inner)) == 4
    assert find_marked_processes(inner) == []
    assert find_marked_processes(outer.identity) == []
    assert supervisor.wait() == -signal.SIGKILL


def test_ending_the_inner_tree_spares_the_outer_one() -> None:
    with ProcessTree() as outer:
        bystander = outer.start([sys.executable, "-c", "import time; time.sleep(600)"])
        with ProcessTree() as inner:
            inner.start([sys.executable, "-c", "import time; time.sleep(600)"], env=outer.environment())
            wait_until(lambda: len(inner.members()) == 1, "the inner process runs")
            assert len(outer.members()) == 2
        assert outer.members() == [bystander.pid]


def test_zombie_is_not_reported_as_running() -> None:
    process = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"])
    assert is_alive(process.pid)
    process.kill()
    wait_until(lambda: not is_alive(process.pid), "dead, although nobody has waited for it")
    process.wait()
    assert not is_alive(process.pid)


def test_a_tree_is_killed_although_a_scan_outlasts_the_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    scan, elapsed_s, durations_s = processes._marked, 0.0, iter([60.0, 60.0])

    def scan_slowly(identity: str) -> list[int]:
        nonlocal elapsed_s
        elapsed_s += next(durations_s, 0.0)
        return scan(identity)

    with ProcessTree() as tree:
        sleeper = tree.start(["sleep", "600"])
        monkeypatch.setattr(processes, "_marked", scan_slowly)
        monkeypatch.setattr(processes, "time", SimpleNamespace(monotonic=lambda: elapsed_s, sleep=time.sleep))
    assert sleeper.wait(DEADLINE_SECONDS) == -signal.SIGKILL
