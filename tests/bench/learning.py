"""Compares what Collegium learns with drafted settings to flat FedAvg, central training and single networks.

`SEEDS` sets the number of seeds (default: 3), and `DATA` the folder of data sets.
"""

from collections.abc import Iterator

from tests.bench import _quick
from tests.bench._methods import train_alone, train_central, train_federated
from tests.bench._rows import Row
from tests.bench._runs import SEEDS, format_losses, mean_loss, measure
from tests.bench._shortcuts import skip_redundant_work
from tests.bench._tasks import build_default_task


def run() -> Iterator[Row]:
    """Yield the rows of all parts."""
    for part in PARTS.values():
        yield from part()


def _central() -> Iterator[Row]:
    tasks = [build_default_task(seed) for seed in SEEDS]
    with skip_redundant_work(tasks[0]):
        ours = [measure(train_federated, task) for task in tasks]
        central = [measure(train_central, task) for task in tasks]
    how = format_losses(federated=ours, central=central)
    yield Row.at_most("learning.gap_to_central_nats", mean_loss(ours) - mean_loss(central), "nats", 0.1, how)


def _alone() -> Iterator[Row]:
    tasks = [build_default_task(seed) for seed in SEEDS]
    ours = [measure(train_federated, task) for task in tasks]
    best = [
        min((measure(train_alone, task, name) for name in task.networks), key=lambda each: each.test_nats)
        for task in tasks
    ]
    how = format_losses(federated=ours, best_alone=best)
    yield Row.at_least(
        "learning.gain_over_best_alone_nats", mean_loss(best) - mean_loss(ours), "nats", 0.4, how
    )


PARTS = {"quick": _quick.run, "central": _central, "alone": _alone, "compression": _quick.run_compression}
