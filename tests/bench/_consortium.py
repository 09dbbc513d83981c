"""A consortium without NVFlare, Flower or a chain: the project's own learner and folds, and nothing between.

Hospitals learn side by side, in a process for each core. Each has one thread, so that the figures do not
depend on the number of cores.
"""

import multiprocessing
from collections.abc import Mapping, Sequence
from concurrent.futures import Future, ProcessPoolExecutor
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING

from contracts.adapter.manifest import Tensors
from contracts.aggregation import Contribution, aggregate
from contracts.aggregation.spec import Mean, Space
from contracts.task import TaskSpec

if TYPE_CHECKING:
    from tier_local.training.encoding import Example
    from tier_local.training.learner import Learner, PerExampleMetrics


def process_pool() -> ProcessPoolExecutor:
    """One for each core."""
    return ProcessPoolExecutor(mp_context=multiprocessing.get_context("spawn"))


@dataclass(frozen=True)
class Consortium:
    """A task on a base model, and the processes that work on it."""

    model: Path
    spec: TaskSpec
    pool: ProcessPoolExecutor

    def train(
        self, parent: Tensors, examples: Sequence["Example"], seed: str, round_number: int
    ) -> Future[Tensors]:
        """A hospital's adapter after a round."""
        return self.pool.submit(_train, self.model, self.spec, parent, examples, seed, round_number)

    def evaluate(
        self, adapters: Mapping[str, Tensors], examples: Sequence["Example"]
    ) -> Future[dict[str, "PerExampleMetrics"]]:
        """What each adapter makes of every example."""
        return self.pool.submit(_evaluate, self.model, self.spec, adapters, examples)


def next_parent(networks: Sequence[Sequence[Future[Tensors]]], parent: Tensors, space: Space) -> Tensors:
    """Each network folds its hospitals' adapters, then all networks' are folded."""

    def average(adapters: Sequence[Tensors]) -> Tensors:
        contributions = [
            Contribution(f"0x{number:040x}", str(number), adapter)
            for number, adapter in enumerate(adapters, start=1)
        ]
        return aggregate(Mean(rule="mean", space=space), contributions, parent=parent)

    return average([average([hospital.result() for hospital in network]) for network in networks])


def _train(
    model: Path, spec: TaskSpec, parent: Tensors, examples: Sequence["Example"], seed: str, round_number: int
) -> Tensors:
    return _learner(model, spec).train(parent, examples, seed, round_number, lambda *_: None).tensors


def _evaluate(
    model: Path, spec: TaskSpec, adapters: Mapping[str, Tensors], examples: Sequence["Example"]
) -> dict[str, "PerExampleMetrics"]:
    return _learner(model, spec).evaluate_per_example(adapters, examples, lambda *_: None)


@lru_cache(maxsize=1)
def _learner(model: Path, spec: TaskSpec) -> "Learner":
    from tier_local.training.encoding import Encoder, load_tokenizer
    from tier_local.training.learner import Learner

    return Learner(model, spec, Encoder(load_tokenizer(model), spec.data), threads=1)
