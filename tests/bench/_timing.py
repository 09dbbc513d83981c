"""Interleaved timing, so that background load affects all candidates equally."""

import gc
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass


@dataclass(frozen=True)
class BestTime:
    """Minimum wall time and minimum process CPU time over the repetitions."""

    wall_s: float
    processor_s: float

    def __str__(self) -> str:
        return f"{self.wall_s:.3f} s (CPU {self.processor_s:.3f} s)"


def min_times(works: Mapping[str, Callable[[], object]], repetitions: int) -> dict[str, BestTime]:
    """Return each function's best times over interleaved repetitions, after one warm-up run.

    Targets apply to wall time. CPU time shows whether a missed target was caused by background load.
    """
    wall_s: dict[str, list[float]] = {name: [] for name in works}
    processor_s: dict[str, list[float]] = {name: [] for name in works}
    for repetition in range(repetitions + 1):
        for name, work in works.items():
            gc.collect()
            wall, processor = time.perf_counter(), time.process_time()
            work()
            if repetition:
                wall_s[name].append(time.perf_counter() - wall)
                processor_s[name].append(time.process_time() - processor)
    return {name: BestTime(min(wall_s[name]), min(processor_s[name])) for name in works}
