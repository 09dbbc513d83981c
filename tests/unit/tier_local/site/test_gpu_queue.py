"""Work takes turns at a site's GPU. The queue needs no GPU to be tested."""

import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from tier_local.common.errors import InnerRoundError
from tier_local.site import doctor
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


def test_the_doctor_does_not_fail_a_gpu_that_other_work_has_filled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(doctor, "read_policy", Mock())
    monkeypatch.setattr(doctor, "select_permitted_device", Mock(side_effect=InnerRoundError("out of memory")))
    site = Mock(state_folder=tmp_path, worker_plan=None)
    lease = acquire(tmp_path)
    assert doctor._check_device(site).state == "note"
    lease.close()
    assert doctor._check_device(site).state == "failed"
