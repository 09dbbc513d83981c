"""Compares what Collegium learns with default settings to central training and to networks on their own.

`SEEDS` sets the number of seeds (default: 3), and `DATA` the folder of MedQuAD.
"""

import sys
from collections.abc import Iterator, Sequence

from tests.bench._medquad import find_medquad
from tests.bench._methods import train_alone, train_central, train_federated
from tests.bench._rows import Row
from tests.bench._runs import SEEDS, format_losses, mean_loss, measure
from tests.bench._tasks import Task, build_default_task, build_medquad_task


def run() -> Iterator[Row]:
    """Yield the rows of all parts."""
    for part in PARTS.values():
        yield from part()


def _central() -> Iterator[Row]:
    tasks = [build_default_task(seed) for seed in SEEDS]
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


def _compression() -> Iterator[Row]:
    yield _compression_row("learning.compression_loss_nats", [build_default_task(seed) for seed in SEEDS])


def _medquad() -> Iterator[Row]:
    name = "learning.compression_loss_nats.medquad"
    with find_medquad() as folder:
        if folder is None:
            sys.stderr.write(f"{name} is left out: set DATA to the folder of MedQuAD\n")
        else:
            yield _compression_row(name, [build_medquad_task(folder, seed) for seed in SEEDS])


def _compression_row(name: str, tasks: Sequence[Task]) -> Row:
    compressed = [measure(train_federated, task) for task in tasks]
    whole = [measure(train_federated, task.with_spec(compression={"method": "none"})) for task in tasks]
    how = format_losses(compressed=compressed, uncompressed=whole)
    return Row.at_most(name, mean_loss(compressed) - mean_loss(whole), "nats", 0.03, how)


PARTS = {"central": _central, "alone": _alone, "compression": _compression, "medquad": _medquad}
