"""Runs `collegium demo`, and reports its peak memory and the accuracy of its model."""

import threading
from collections.abc import Iterator
from contextlib import suppress

import psutil

from deploy.demo.evaluation import ROUND_PREFIX
from tests.bench._engines import run_demo
from tests.bench._rows import Row
from tests.bench._tasks import PROFILE

_SAMPLE_INTERVAL_S = 2.0


def run() -> Iterator[Row]:
    """Yield the rows of one run."""
    samples, has_ended = [(0, 0)], threading.Event()

    def sample() -> None:
        while not has_ended.wait(_SAMPLE_INTERVAL_S):
            samples.append(_measure_descendants())

    threading.Thread(target=sample, daemon=True).start()
    try:
        report = run_demo()
    finally:
        has_ended.set()
    peak_bytes, processes = max(samples)
    how = f"peak sum of PSS, sampled every {_SAMPLE_INTERVAL_S:g} s; {processes} processes at that time"
    yield Row.at_most("demo.memory_gb", peak_bytes / 1e9, "GB", 7, how)
    accuracy = report.test_set.models[f"{ROUND_PREFIX}{PROFILE.terms['rounds']}"]["accuracy"]
    how = f"{report.test_set.records} test records; 95% interval {accuracy.low:.3f} to {accuracy.high:.3f}"
    yield Row.at_least("demo.accuracy", accuracy.value, "share", 0.65, how)


def _measure_descendants() -> tuple[int, int]:
    """Return the proportional set size in bytes of this process's descendants, and their number."""
    sizes = []
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            sizes.append(process.memory_full_info().pss)
    return sum(sizes), len(sizes)
