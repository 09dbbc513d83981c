"""The pool of sandboxed workers: when one is reused, and when it is replaced."""

import os
import signal
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from multiprocessing import active_children
from pathlib import Path

import pytest

from collegium.common.system.files import atomic_write
from collegium.common.system.sandbox import Sandbox
from tests.support.processes import is_alive
from tests.support.waiting import until
from tier_global.errors import SetupError
from tier_global.flower.patches.task_executor import TaskHandler, WorkerPool


@dataclass
class Rig:
    """Each task writes its PID and the settings to a file named by its token. The task `hang` never ends."""

    folder: Path
    failed: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.settings, self.out = self.folder / "settings", self.folder / "out"
        self.settings.write_text("old")
        self.out.mkdir()

    def open_pool(self, idle_timeout_s: float = 600) -> WorkerPool:
        return WorkerPool(TaskHandler((), self._run, self._build_sandbox, idle_timeout_s), self.failed.append)

    def start(self, pool: WorkerPool, token: str) -> tuple[int, str]:
        pool.submit(token)
        until((self.out / token).exists)
        pid, settings = (self.out / token).read_text().split()
        return int(pid), settings

    def finish(self, pool: WorkerPool, token: str) -> tuple[int, str]:
        result = self.start(pool, token)
        until(lambda: is_idle(pool))
        return result

    def _build_sandbox(self) -> Sandbox:
        if not self.settings.exists():
            raise SetupError("no settings")
        return Sandbox(read=(self.settings,), write=(self.out,))

    def _run(self, token: str) -> None:
        atomic_write(self.out / token, f"{os.getpid()} {self.settings.read_text()}".encode())
        if token == "hang":
            time.sleep(600)


def is_idle(pool: WorkerPool) -> bool:
    pool.update()
    return not pool.is_busy


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[Rig]:
    before = set(active_children())
    yield Rig(tmp_path)
    for worker in set(active_children()) - before:
        worker.kill()
        worker.join()


def test_a_worker_is_reused_until_its_settings_are_replaced(rig: Rig) -> None:
    pool = rig.open_pool()
    ((pid, _),) = {rig.finish(pool, token) for token in "abc"}

    atomic_write(rig.settings, b"new")

    assert rig.finish(pool, "d")[1] == "new"
    assert not is_alive(pid)
    assert rig.failed == []


def test_without_an_idle_timeout_each_task_has_its_own_process(rig: Rig) -> None:
    pool = rig.open_pool(idle_timeout_s=0)
    pids = {rig.finish(pool, token)[0] for token in "abc"}
    assert (len(pids), any(map(is_alive, pids)), rig.failed) == (3, False, [])


def test_a_worker_that_is_killed_while_idle_costs_no_task(rig: Rig) -> None:
    pool = rig.open_pool()
    pid, _ = rig.finish(pool, "a")
    os.kill(pid, signal.SIGKILL)
    until(lambda: not is_alive(pid))

    rig.finish(pool, "b")

    assert rig.failed == []


def test_a_worker_that_hangs_or_is_killed_costs_only_its_own_task(rig: Rig) -> None:
    pool = rig.open_pool()
    hung, _ = rig.start(pool, "hang")
    assert rig.start(pool, "a")[0] != hung

    os.kill(hung, signal.SIGKILL)

    until(lambda: is_idle(pool))
    assert rig.failed == ["hang"]


def test_invalid_settings_fail_only_the_task(rig: Rig) -> None:
    rig.settings.unlink()
    rig.open_pool().submit("a")
    assert rig.failed == ["a"]
