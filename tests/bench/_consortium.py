"""A consortium that uses the real learner and aggregation, without NVFlare, Flower or a chain.

Hospitals train in parallel, in one single-threaded process per core, so that results do not depend on the
number of cores.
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
from contracts.task.proposal import decode_proposal, encode_proposal

if TYPE_CHECKING:
    from tier_local.training.encoding import Example
    from tier_local.training.learner import Learner, PerExampleMetrics


def process_pool() -> ProcessPoolExecutor:
    """Return a pool with one process per core."""
    return ProcessPoolExecutor(mp_context=multiprocessing.get_context("spawn"))


@dataclass(frozen=True)
class Consortium:
    """A task, its base model, and the process pool that trains and evaluates it."""

    model: Path
    spec: TaskSpec
    pool: ProcessPoolExecutor

    def train(
        self, parent: Tensors, examples: Sequence["Example"], seed: str, round_number: int
    ) -> Future[Tensors]:
        """Start one hospital's training for a round; the future yields its adapter."""
        return self.pool.submit(_train, self.model, self.spec, parent, examples, seed, round_number)

    def evaluate(
        self, adapters: Mapping[str, Tensors], examples: Sequence["Example"]
    ) -> Future[dict[str, "PerExampleMetrics"]]:
        """Start evaluating each adapter; the future yields per-example metrics by adapter name."""
        return self.pool.submit(_evaluate, self.model, self.spec, adapters, examples)


def next_parent(
    networks: Sequence[Sequence[Future[Tensors]]], parent: Tensors, spec: TaskSpec, space: Space
) -> Tensors:
    """Average the hospitals' adapters within each network, then average the networks' proposals."""

    def average(adapters: Sequence[Tensors]) -> Tensors:
        contributions = [
            Contribution(f"0x{number:040x}", str(number), adapter)
            for number, adapter in enumerate(adapters, start=1)
        ]
        return aggregate(Mean(rule="mean", space=space), contributions, parent=parent)

    trained = [average([hospital.result() for hospital in network]) for network in networks]
    return average([decode_proposal(spec, parent, encode_proposal(spec, parent, each)) for each in trained])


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
