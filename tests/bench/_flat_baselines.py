"""Flat FedAvg on the quick tasks, tuned on their held-out records. Its runs are stored in the repository.

A stored run is used for as long as the records, the model and the number of steps stay the same.
"""

import json
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import numpy as np

from collegium.common.system.files import atomic_write, locked_folder
from contracts.digests import sha256_digest
from contracts.task.defaults import LANGUAGE_GRAD_NORM
from tests.bench._methods import iter_flat_rounds
from tests.bench._runs import Result, evaluate, validate
from tests.bench._size import TINY
from tests.bench._tasks import Task, make_scratch_folder
from tier_local.learning.data.records import TRAINING_FILE, count_lines
from tier_local.learning.training.local import search_learning_rate

_STORE = (make_scratch_folder() if TINY else Path(__file__).parent) / "flat_baselines.json"
_FIRST_RATE, _LOWEST_RATE = 0.004, 0.0001


@dataclass(frozen=True)
class Baseline:
    """A variant of flat FedAvg. Every hospital takes Collegium's steps, and the best round counts.

    Attributes:
        keeps_optimizer: Whether a hospital keeps AdamW's state between rounds.
        shapes: The schedules to choose from.
        max_grad_norm: The norm to which gradients are clipped.
    """

    keeps_optimizer: bool
    shapes: Sequence[str]
    max_grad_norm: float

    def measure(self, name: str, tasks: Sequence[Task]) -> tuple[list[Result], str]:
        """Tune on the first of a quick task's seeds; return every seed's result, and the chosen settings."""
        losses: dict[tuple[str, float], float] = {}

        def try_rate(shape: str, rate: float) -> float:
            losses[shape, rate] = self._run(name, tasks[0], shape, rate).validation_nats
            return losses[shape, rate]

        rate = _FIRST_RATE
        for shape in self.shapes:
            rate = search_learning_rate(partial(try_rate, shape), rate)
        shape, rate = min(losses, key=losses.__getitem__)
        return [self._run(name, task, shape, rate) for task in tasks], f"{shape} at {rate:g}"

    def measure_at_leakage(self, name: str, task: Task, max_auc: float) -> tuple[float, str]:
        """Return the test loss at the best rate whose model leaks no more, and the runs that were tried.

        Between the rates on both sides of the limit, the losses are interpolated.
        """
        runs: dict[tuple[str, float], Result] = {}

        def run(shape: str, rate: float) -> Result:
            if (shape, rate) not in runs:
                runs[shape, rate] = self._run(name, task, shape, rate, needs_attack=True)
            return runs[shape, rate]

        candidates = []
        for shape in self.shapes:
            rate = _FIRST_RATE / 2
            while run(shape, rate).attack_auc > max_auc and rate > _LOWEST_RATE:
                rate /= 2
            while True:
                low, high = run(shape, rate), run(shape, rate := 2 * rate)
                if high.attack_auc > max_auc or high.validation_nats >= low.validation_nats:
                    break
            share = np.clip((max_auc - low.attack_auc) / max(1e-9, high.attack_auc - low.attack_auc), 0, 1)
            low_2, high_2 = (np.array([each.validation_nats, each.test_nats]) for each in (low, high))
            candidates += [tuple(low_2), tuple(low_2 + share * (high_2 - low_2))]
        tried = (
            f"{key[0]} at {key[1]:g}: {each.test_nats:.3f}, AUC {each.attack_auc:.3f}"
            for key, each in runs.items()
        )
        return float(min(candidates)[1]), "; ".join(tried)

    def _run(self, name: str, task: Task, shape: str, rate: float, *, needs_attack: bool = False) -> Result:
        if TINY:
            # The search then finds the stored run, and ends.
            rate = _FIRST_RATE
        optimizer = f"{'kept' if self.keeps_optimizer else 'fresh'} optimizer, clip {self.max_grad_norm:g}"
        key = f"{name}, seed {task.spec.training.seed}, {optimizer}, {shape} at {rate:g}"
        stored, inputs = _read_store().get(key, {}), _digest_inputs(task)
        if stored.pop("inputs", None) == inputs and ("attack_auc" in stored or not needs_attack):
            return Result(**stored)
        schedule = {"shape": shape, "rounds": None if shape == "constant" else task.terms.rounds}
        schedule["restart_warmup_steps"] = 3
        task = task.with_training(
            learning_rate=rate, schedule=schedule, max_grad_norm=self.max_grad_norm, single_pass=False
        )
        rounds = iter_flat_rounds(task, keeps_optimizer=self.keeps_optimizer)
        result = evaluate(task, min(rounds, key=partial(validate, task)))
        sys.stderr.write(f"flat FedAvg, {key}: validation loss {result.validation_nats:.3f}\n")
        metrics = {field: round(value, 4) for field, value in vars(result).items() if type(value) is float}
        with locked_folder(_STORE.parent):
            runs = _read_store() | {key: {"inputs": inputs, "test_accuracy": None, **metrics}}
            lines = (f"  {json.dumps(each)}: {json.dumps(runs[each])}" for each in sorted(runs))
            atomic_write(_STORE, ("{\n" + ",\n".join(lines) + "\n}\n").encode())
        return result


BASELINES: Mapping[str, Baseline] = {
    "flat": Baseline(keeps_optimizer=False, shapes=("constant", "cosine"), max_grad_norm=1.0),
    "flat_same_optimizer": Baseline(
        keeps_optimizer=True, shapes=("warmup_stable_decay",), max_grad_norm=LANGUAGE_GRAD_NORM
    ),
}
"""FedAvg as Flower's and NVFlare's examples run it, and with Collegium's optimizer and schedule."""


def _read_store() -> dict[str, dict[str, object]]:
    return json.loads(_STORE.read_bytes()) if _STORE.exists() else {}


def _digest_inputs(task: Task) -> str:
    spec, training = task.spec, task.spec.training
    steps = [training.count_steps(count_lines(file)) for file in sorted(task.data.rglob(TRAINING_FILE))]
    model = spec.model_dump(mode="json", include={"base_model", "adapter", "data", "initial_adapter_digest"})
    inputs = [task.describe()["records"], model, steps, training.batch_size, task.terms.rounds]
    return sha256_digest(json.dumps(inputs, sort_keys=True).encode())[2:18]
