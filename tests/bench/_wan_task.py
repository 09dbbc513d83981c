"""The task of `wan`'s timed runs: a large MLP with little arithmetic, in a folder that processes share."""

from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, Self

import numpy as np

import collegium
from collegium.task_folder import BuiltTask
from contracts.adapter.manifest import Tensors
from deploy.consortium.partition import DataFolders, find_hospitals, write_partition
from tests.bench._size import TINY
from tier_local.common.compute import ComputeOptions
from tier_local.learning.data.records import TEST_FILE, TRAINING_FILE, read_records
from tier_local.learning.kinds import load_kind
from tier_local.learning.training.batches import batch_seed
from tier_local.learning.training.learner import Learner

NETWORKS, HOSPITALS_PER_NETWORK = (2, 1) if TINY else (3, 2)
FLAT_ROUNDS = 1 if TINY else 3
_WIDTH = 100 if TINY else 3_200
_RECORDS, _FEATURES = 800, 16
"""Of each hospital."""


@dataclass(frozen=True)
class WanTask:
    """A built task in `folder/task`, and its hospitals' records in `folder/data`."""

    folder: Path

    @classmethod
    def create(cls, folder: Path) -> Self:
        """Write the task and the records. Collegium may take twice the rounds of flat FedAvg."""
        hospitals = NETWORKS * HOSPITALS_PER_NETWORK
        rows, options = _draw_rows(hospitals * _RECORDS), {"hidden_sizes": [_WIDTH, _WIDTH]}
        task = collegium.draft(
            rows[:_RECORDS],
            kind="tabular-classification",
            rounds=FLAT_ROUNDS if TINY else 2 * FLAT_ROUNDS,
            options=options,
            private=False,
            model_cache=folder / "models",
            warn=lambda _: None,
        ).update(
            name="wan",
            purpose="Measures rounds over slow links.",
            # One schedule must suit both, although they take different numbers of rounds.
            training={
                "epochs": 1.0,
                # As a draft chooses for one epoch of 25 steps.
                "inner_rounds": 1,
                "learning_rate": 1e-3,
                "schedule": {"shape": "constant"},
            },
            compression={"method": "quantized_delta"},
        )
        task.build(folder / "task")
        partition = {
            f"network-{network + 1}": {
                f"hospital-{site + 1}": range(network * HOSPITALS_PER_NETWORK + site, len(rows), hospitals)
                for site in range(HOSPITALS_PER_NETWORK)
            }
            for network in range(NETWORKS)
        }
        write_partition(task.check(rows), partition, folder / "data")
        return cls(folder)

    @cached_property
    def built(self) -> BuiltTask:
        """The spec, the terms and the initial adapter."""
        return BuiltTask.read(self.folder / "task")

    @property
    def networks(self) -> DataFolders:
        """The hospitals' data folders, by network name and then by hospital name."""
        return find_hospitals(self.folder / "data")

    @property
    def hospitals(self) -> list[Path]:
        """The hospitals' data folders."""
        return [folder for sites in self.networks.values() for folder in sites.values()]

    def train(self, hospital: int, parent: Tensors, round_number: int) -> tuple[Tensors, int]:
        """Take all steps of a round at one hospital; return its adapter and its number of examples."""
        spec, examples = self.built.spec, self._read_examples(self.hospitals[hospital] / TRAINING_FILE)
        seed = batch_seed(spec.training.seed, str(hospital), spec.initial_adapter_digest, round_number)
        return self._learner.train(parent, examples, seed, round_number, lambda *_: None).tensors, len(
            examples
        )

    def evaluate(self, adapter: Tensors) -> float:
        """Return the mean loss on all hospitals' test records, in nats."""
        examples = [each for folder in self.hospitals for each in self._read_examples(folder / TEST_FILE)]
        return float(self._learner.evaluate_per_example({"": adapter}, examples, lambda *_: None)[""].mean())

    @cached_property
    def _learner(self) -> Learner:
        return Learner(
            load_kind(self.built.spec.data, None, None), self.built.spec, ComputeOptions(threads=1)
        )

    def _read_examples(self, file: Path) -> list[Any]:
        data = self.built.spec.data
        return list(load_kind(data, None, None).encode(read_records(file, data)).examples)


def _draw_rows(count: int) -> list[dict[str, Any]]:
    """Label random points by products of their coordinates, which takes an MLP several rounds to learn."""
    points_BF = np.random.default_rng(1).standard_normal((count, _FEATURES)).round(2)
    scores_B = points_BF[:, 0] + (points_BF[:, ::2] * points_BF[:, 1::2]).sum(axis=1)
    return [
        {"patient_id": f"P{number}", "label": "yes" if score > 0 else "no"}
        | {f"x{column}": value for column, value in enumerate(point.tolist())}
        for number, (point, score) in enumerate(zip(points_BF, scores_B, strict=True))
    ]
