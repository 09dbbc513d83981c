"""Times the update-space mean against the plain mean of the same 16 adapters of 33.5 MB."""

from contracts.aggregation import Contribution, aggregate
from contracts.aggregation.spec import Mean
from tests.bench._adapters import ADAPTERS, adapter
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.bench._timing import min_times

REPETITIONS = 1 if TINY else 10


def rows() -> list[Row]:
    """Return the row ``training.refit_vs_mean``."""
    contributions = [Contribution(f"0x{n + 1:040x}", f"digest {n}", adapter(n)) for n in range(ADAPTERS)]
    parent = adapter(ADAPTERS)
    times = min_times(
        {
            "refit": lambda: aggregate(Mean(rule="mean", space="updates"), contributions, parent=parent),
            "mean": lambda: aggregate(Mean(rule="mean"), contributions, parent=parent),
        },
        REPETITIONS,
    )
    ratio = times["refit"].wall_s / times["mean"].wall_s
    how = f"refit {times['refit']}, mean {times['mean']}; wall times, best of {REPETITIONS} interleaved"
    return [Row.at_most("training.refit_vs_mean", ratio, "ratio", 4, how)]
