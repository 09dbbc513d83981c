"""Under heavy CPU load, a round over real Flower daemons slows down, but no node misses it."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.faults.consortium import NODES, consortium
from tests.faults.snapshot import Snapshot

RUNNABLE_PER_CORE = 20
TIMEOUT_S = 1200
"""The test's timeout. The load stops then if the test was killed; stopping sooner would let waiting pass."""
_COMPUTE = f"import time\nend_s = time.monotonic() + {TIMEOUT_S}\nwhile time.monotonic() < end_s: pass"


@contextmanager
def load() -> Iterator[None]:
    """Run ``RUNNABLE_PER_CORE`` busy loops per core."""
    count = RUNNABLE_PER_CORE * len(os.sched_getaffinity(0))
    processes = [subprocess.Popen([sys.executable, "-ISc", _COMPUTE]) for _ in range(count)]
    try:
        yield
    finally:
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()


@pytest.mark.timeout(TIMEOUT_S)
def test_a_round_with_20_runnable_processes_for_each_core(two_networks: Snapshot) -> None:
    with consortium(two_networks, f"{RUNNABLE_PER_CORE} runnable processes for each core") as deployed:
        hub = deployed.hub
        with load():
            deployed.play(lambda: hub.phase() == "final")
        hub.play_to_the_end()
        two_networks.assert_consistent(hub)
        state = hub.round()
        assert state is not None
        assert len(state["attestations"]) == len(NODES)
        assert hub.deaths == hub.api_deaths == 0
        for network in NODES:
            # Slowly, but once.
            assert deployed.jobs(network).count("train") == 1
