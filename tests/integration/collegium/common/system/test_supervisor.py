"""The process supervisor: restarts, backoff, and no orphans."""

import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from collegium.common.system.supervisor import RestartPolicy
from tests.support.flower_rig import until
from tests.support.processes import is_alive

SUPERVISE = """
import sys
from collegium.common.system.supervisor import Isolation, Program, RestartPolicy, supervise
supervise([Program("part", sys.argv[1:], isolation=Isolation.WATCHED_GROUP)], RestartPolicy(0.1, 1, 60))
"""
UNTIL_FATAL = """
import sys
from collegium.common.system.supervisor import Program, RestartPolicy, supervise
# The first fails once when the second is up, and then fatally when the second has been restarted.
first = 'until [ "$(cat starts | wc -l)" -gt "$(cat exits | wc -l)" ]; do sleep 0.05; done; '
first += 'echo >> exits; exit $(wc -l < exits)'
programs = [
    Program("first", ["sh", "-c", first], also_restart=["second"]),
    Program("second", ["sh", "-c", "echo $$ >> starts; exec sleep 600"]),
]
sys.exit(supervise(programs, RestartPolicy(0.1, 1, 60, fatal_exit_codes=[2])))
"""
WITH_A_CHILD = 'sleep 600 & echo $$ $! >> "$0"; wait'
WAIT_S = 60.0


@pytest.mark.parametrize(("end", "code"), [(signal.SIGTERM, 0), (signal.SIGKILL, -signal.SIGKILL)])
def test_child_is_restarted_and_no_orphan_is_left(tmp_path: Path, end: signal.Signals, code: int) -> None:
    (file := tmp_path / "pids").touch()

    def pids() -> list[int]:
        return [int(word) for word in file.read_text().split()]

    supervisor = subprocess.Popen([sys.executable, "-c", SUPERVISE, "sh", "-c", WITH_A_CHILD, file])
    try:
        until(lambda: len(pids()) == 2, WAIT_S, "the part")
        psutil.Process(pids()[0]).kill()
        until(lambda: len(pids()) == 4, WAIT_S, "its second start")
        assert [is_alive(pid) for pid in pids()] == [False, False, True, True]
        everything = [each.pid for each in psutil.Process(supervisor.pid).children(recursive=True)]
    finally:
        supervisor.send_signal(end)
    assert supervisor.wait(WAIT_S) == code
    until(lambda: not any(map(is_alive, everything)), WAIT_S, "the end of all")


def test_linked_programs_restart_together_and_a_fatal_exit_stops_all(tmp_path: Path) -> None:
    for name in ("starts", "exits"):
        (tmp_path / name).touch()
    result = subprocess.run([sys.executable, "-c", UNTIL_FATAL], cwd=tmp_path, timeout=WAIT_S, check=False)
    assert result.returncode == 2
    assert [is_alive(int(pid)) for pid in (tmp_path / "starts").read_text().split()] == [False, False]


@pytest.mark.parametrize(
    ("last_delay_s", "uptime_s", "expected_s"), [(None, 0, 1), (1, 0, 2), (16, 60, 30), (30, 61, 1)]
)
def test_the_delay_doubles_up_to_a_limit_and_resets(
    last_delay_s: float | None, uptime_s: float, expected_s: float
) -> None:
    assert RestartPolicy(1, 30, 60).next_delay_s(last_delay_s, uptime_s) == expected_s
