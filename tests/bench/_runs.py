"""Evaluation of training runs, stored so that an interrupted benchmark resumes, and learning rate tuning."""

import json
import os
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, replace
from functools import cache
from importlib.metadata import version
from pathlib import Path
from statistics import fmean

import numpy as np

from collegium.common.system.files import atomic_write
from contracts.adapter.manifest import Tensors
from contracts.digests import sha256_digest
from tests.bench._methods import play, train_federated
from tests.bench._rows import format_relaxed_rules
from tests.bench._size import TINY
from tests.bench._tasks import TEST_FILE, Task, make_scratch_folder
from tests.support.paths import REPOSITORY
from tier_local.learning.data.records import HELDOUT_FILE, TRAINING_FILE
from tier_local.learning.kinds.language.encoding import Example
from tier_local.learning.training.learner import Learner
from tier_local.learning.training.local import search_learning_rate
from tier_local.privacy.attacks import compute_roc, score_membership

SEEDS = range(1, 1 + (1 if TINY else int(os.environ.get("SEEDS") or 3)))
_STORE = make_scratch_folder() if TINY else Path("var/bench/runs")
_LIBRARIES = ("flwr", "numpy", "peft", "torch", "transformers")
_SOURCES = (
    *(f"contracts/{package}/*.py" for package in ("adapter", "aggregation", "task")),
    "contracts/protocol/settlement.py",
    "contracts/protocol/terms.py",
    "deploy/consortium/*.py",
    *(f"tests/bench/{module}.py" for module in ("_methods", "_runs", "_tasks")),
    "tier_global/rounds/scoring.py",
    "tier_local/**/*.py",
)
"""The code that can affect a run's arithmetic."""


@dataclass(frozen=True)
class Result:
    """An adapter's mean loss on all hospitals' held-out records, and its metrics on the test set."""

    validation_nats: float
    test_nats: float
    test_accuracy: float | None
    relaxed_rules: Sequence[str] = ()
    outcomes: Sequence[str] = ()
    """Of Collegium's rounds."""
    standings: Sequence[str] = ()
    """Of all their proposals."""
    attack_auc: float | None = None
    """Of membership inference, for free text."""


def validate(task: Task, adapter: Tensors) -> float:
    """Return an adapter's mean loss on all hospitals' held-out records."""
    return _compute_loss(task, adapter, *sorted(task.data.rglob(HELDOUT_FILE)))


def evaluate(task: Task, adapter: Tensors) -> Result:
    """Evaluate an adapter on the validation data and on the test set."""
    test = task.data / TEST_FILE
    accuracy = (
        compute_accuracy(task.load_learner(), adapter, task.read_examples(test))
        if task.spec.data.labels
        else None
    )
    auc = _attack(task, adapter) if task.spec.data.tags.learns_free_text else None
    return Result(validate(task, adapter), _compute_loss(task, adapter, test), accuracy, attack_auc=auc)


def _attack(task: Task, adapter: Tensors) -> float:
    """Return the AUC with which the leakage audit's attack tells training records from the others."""
    members = task.read_examples(*sorted(task.data.rglob(TRAINING_FILE)))
    examples = [*members, *task.read_examples(task.data / TEST_FILE, *sorted(task.data.rglob(HELDOUT_FILE)))]
    losses = task.load_learner().evaluate_per_example({"base": None, "": adapter}, examples, lambda *_: None)
    is_member_N = np.arange(len(examples)) < len(members)
    return max(compute_roc(each, is_member_N).auc for each in score_membership(losses["base"], losses[""]))


def _compute_loss(task: Task, adapter: Tensors, *files: Path) -> float:
    examples = task.read_examples(*files)
    return fmean(task.load_learner().evaluate_per_example({"": adapter}, examples, lambda *_: None)[""])


def compute_accuracy(learner: Learner, adapter: Tensors, examples: Sequence[Example]) -> float:
    """Return the fraction of a classification task's examples whose label is the most likely one."""
    predicted = learner.model.classify(adapter, examples, lambda *_: None).argmax(axis=1)
    return fmean(predicted == [each.stratum for each in examples])


def measure(method: Callable[..., Tensors], task: Task, *arguments: str) -> Result:
    """Train with `method(task, *arguments)` and evaluate, unless this code has stored that run's result."""
    name = " ".join([method.__name__, *arguments])
    settings = {"method": name, "code": _digest_code(), **task.describe()}
    file = _STORE / f"{sha256_digest(json.dumps(settings, sort_keys=True).encode())[2:18]}.json"
    if not file.exists():
        start_s, training = time.process_time(), task.spec.training
        if method is train_federated:
            result = _evaluate_federation(task)
        else:
            result = evaluate(task, method(task, *arguments))
        _STORE.mkdir(parents=True, exist_ok=True)
        atomic_write(file, json.dumps(settings | {"result": asdict(result)}, indent=2).encode())
        sys.stderr.write(
            f"{name}, seed {training.seed}, learning rate {training.learning_rate:g}: validation loss "
            f"{result.validation_nats:.3f} ({time.process_time() - start_s:.0f} CPU seconds)\n"
        )
    return Result(**json.loads(file.read_bytes())["result"])


def _evaluate_federation(task: Task) -> Result:
    rounds = play(task)
    return replace(
        evaluate(task, rounds[-1].model.adapter),
        relaxed_rules=task.create_consortium().list_relaxed_rules(),
        outcomes=[each.phase.name for each in rounds],
        standings=[standing.name for each in rounds for standing in each.standings.values()],
    )


def tune_learning_rate(method: Callable[[Task], Tensors], task: Task) -> float:
    """Return a learning rate whose validation loss is no higher than that of half and of twice the rate."""

    def try_rate(rate: float) -> float:
        # In the tiny form, the search finds the stored run, and ends.
        return measure(method, task if TINY else task.with_training(learning_rate=rate)).validation_nats

    return search_learning_rate(try_rate, task.spec.training.learning_rate)


def mean_loss(results: Sequence[Result]) -> float:
    """Return the mean test loss of several seeds' results."""
    return fmean(each.test_nats for each in results)


def format_losses(**runs: Sequence[Result]) -> str:
    """Describe the number of seeds, each seed's test loss and any relaxed rules, for a result row."""
    losses = (
        f"{name} {' '.join(f'{each.test_nats:.3f}' for each in results)}" for name, results in runs.items()
    )
    rules = (rule for results in runs.values() for each in results for rule in each.relaxed_rules)
    return f"mean of {len(SEEDS)} seed(s); test losses: {', '.join(losses)}{format_relaxed_rules(rules)}"


@cache
def _digest_code() -> str:
    files = sorted(file for pattern in _SOURCES for file in REPOSITORY.glob(pattern))
    versions = " ".join(map(version, _LIBRARIES)).encode()
    return sha256_digest(b"\0".join([versions, *(file.read_bytes() for file in files)]))
