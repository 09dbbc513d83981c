"""Work takes turns at a site's GPU. The queue needs no GPU to be tested."""

import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from tier_local.site.gpu_queue import GpuLease
from tier_local.site.idle import IdleTimer
from tier_local.site.policy.schema import ResourceLimits

LIMITS = ResourceLimits(max_memory_bytes=None, gpu_memory_fraction=1.0)


class WaitedError(Exception):
    pass


def refuse_to_wait() -> None:
    raise WaitedError


def acquire(folder: Path, wait: Callable[[], object] = refuse_to_wait, device: str = "cuda") -> GpuLease:
    lease = GpuLease()
    lease.acquire(folder, device, LIMITS, wait, lambda _: None)
    return lease


def test_a_gpu_has_one_holder_and_a_cpu_is_shared(tmp_path: Path) -> None:
    with closing(acquire(tmp_path)):
        with pytest.raises(WaitedError):
            acquire(tmp_path)
        acquire(tmp_path, device="cpu")
    acquire(tmp_path).close()


def test_a_holder_that_made_room_cannot_overtake_the_next(tmp_path: Path) -> None:
    holder = acquire(tmp_path)

    def make_room() -> None:
        holder.close()
        with pytest.raises(WaitedError):
            acquire(tmp_path)

    acquire(tmp_path, make_room).close()


def test_an_idle_holder_makes_room(tmp_path: Path) -> None:
    timer, polls = IdleTimer(acquire(tmp_path).close, 600, tmp_path, grace_s=0), iter(range(300))
    acquire(tmp_path, polls.__next__).close()
    timer.cancel()


def test_a_killed_holder_releases_the_gpu(tmp_path: Path) -> None:
    code = f"from {__name__} import *; lease = acquire(Path(sys.argv[1])); print(flush=True); input()"
    command = [sys.executable, "-c", code, tmp_path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        holder.stdout.readline()
        with pytest.raises(WaitedError):
            acquire(tmp_path)
        holder.kill()
    acquire(tmp_path).close()
