"""What `collegium hub start` keeps running, and that nothing outlives it."""

import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.support.flower_rig import until

SUPERVISE = "import sys; from deploy.hub.supervisor import supervise; supervise({'part': sys.argv[1:]})"
WITH_A_CHILD = 'sleep 600 & echo $$ $! >> "$0"; wait'
WAIT_S = 60.0


def lives(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


@pytest.mark.parametrize(("end", "code"), [(signal.SIGTERM, 0), (signal.SIGKILL, -signal.SIGKILL)])
def test_a_part_comes_back_and_nothing_is_left(tmp_path: Path, end: signal.Signals, code: int) -> None:
    (file := tmp_path / "pids").touch()

    def pids() -> list[int]:
        return [int(word) for word in file.read_text().split()]

    supervisor = subprocess.Popen([sys.executable, "-c", SUPERVISE, "sh", "-c", WITH_A_CHILD, file])
    try:
        until(lambda: len(pids()) == 2, WAIT_S, "the part")
        psutil.Process(pids()[0]).kill()
        until(lambda: len(pids()) == 4, WAIT_S, "its second start")
        assert [lives(pid) for pid in pids()] == [False, False, True, True]
        everything = [each.pid for each in psutil.Process(supervisor.pid).children(recursive=True)]
    finally:
        supervisor.send_signal(end)
    assert supervisor.wait(WAIT_S) == code
    until(lambda: not any(map(lives, everything)), WAIT_S, "the end of all")
