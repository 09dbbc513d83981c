"""Calls in a child: results, errors, timeouts and clean-up, for forks and for new programs."""

import os
import signal
import sys
import tempfile
import time
from contextlib import closing
from functools import partial
from operator import methodcaller
from pathlib import Path

import pytest

from collegium.common.system.isolation import Fork, IsolatedCallError, IsolatedWorker, Spawn, call_isolated
from collegium.common.system.sandbox import Sandbox
from tests.support.processes import is_alive

both = pytest.mark.parametrize("process", [Fork(), Spawn("test")], ids=["fork", "spawn"])


@both
def test_a_child_ends_with_its_call(process: Fork | Spawn) -> None:
    pid = call_isolated(os.getpid, int, process, 60)
    assert pid != os.getpid()
    assert not is_alive(pid)


@both
def test_a_worker_keeps_its_state_until_a_call_fails(process: Fork | Spawn) -> None:
    with closing(IsolatedWorker(partial(list, [1, 2]), process)) as worker:
        assert [worker.call(methodcaller("pop"), int, 60) for _ in range(2)] == [2, 1]
        with pytest.raises(IsolatedCallError):
            worker.call(methodcaller("pop"), int, 60)
        assert worker.call(methodcaller("pop"), int, 60) == 2


@pytest.mark.parametrize(
    ("function", "timeout_s", "code"),
    [
        (partial(time.sleep, 600), 0.1, "timed_out"),
        (partial(signal.raise_signal, signal.SIGKILL), 60, "killed"),
        (partial(sys.exit, 0), 60, "crashed"),
        (partial(int, "\udc80"), 60, "crashed"),
        (partial(float, "1.5"), 60, "invalid_result"),
    ],
)
def test_a_failure_has_a_code(function: partial[int], timeout_s: float, code: str) -> None:
    with pytest.raises(IsolatedCallError) as failure:
        call_isolated(function, int, Fork(), timeout_s)
    assert failure.value.code == code


def test_a_new_program_has_a_sandbox_and_a_temporary_folder(tmp_path: Path) -> None:
    process = Spawn("test", sandbox=Sandbox())
    assert not call_isolated(tempfile.mkdtemp, Path, process, 60).parent.exists()
    with pytest.raises(IsolatedCallError, match="PermissionError"):
        call_isolated(partial(os.listdir, tmp_path), list[str], process, 60)
