"""Measures what a round on GPUs costs, without a GPU. ``PARTS`` lists the scenarios.

Parts that need a device use the simulated one, through `simulated_cuda.run`.
"""

from collections.abc import Callable, Iterable, Iterator

from tests.bench import _gpu_memory, _vote_preparation
from tests.bench._rows import Row

PARTS: dict[str, Callable[[], Iterable[Row]]] = {
    "memory": _gpu_memory.rows,
    "vote_preparation": _vote_preparation.rows,
}


def run() -> Iterator[Row]:
    """Yield the rows of all parts."""
    for part in PARTS.values():
        yield from part()
