"""Compares federated, central and single-network training for the built-in task kinds, and tries a poisoner.

Every task uses the draft for its largest network's data, and default terms. Central training makes
the same passes over all networks' training records.

Each round is played again from the same parent with one more network, which trains on falsified targets. It
uses the first round's learning rate and multiplies its update by the number of networks (model replacement,
arXiv:1807.00459). A second, weak poisoner follows the task's schedule, and so changes little in late rounds.

`DATA` is the folder of the data sets, and `SEEDS` the number of seeds (default: 3).
"""

import json
import os
import sys
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, partial
from pathlib import Path
from statistics import fmean

import numpy as np

import collegium
from contracts.adapter.manifest import Tensors
from contracts.protocol.settlement import Standing
from contracts.protocol.terms import Terms
from contracts.task import TaskSpec
from contracts.task.parent import Parent, read_parent
from deploy.simulation.consortium import simulate_round, simulate_rounds
from tests.bench import _kind_tasks
from tests.bench._kind_tasks import KindTask
from tests.bench._rows import Row
from tests.bench._runs import SEEDS
from tests.bench._size import TINY
from tests.support.kind_data import save_tiny_encoder, write_rows
from tier_local.data.cells import parse_cell
from tier_local.data.layout import parse_assignments
from tier_local.data.records import TRAINING_FILE, read_records
from tier_local.kinds.base import EncodedDataset
from tier_local.kinds.module import ArrayExample, collate
from tier_local.report import ADAPTER_FILE
from tier_local.runners.in_process import InProcessNetwork
from tier_local.site.cache import SiteCache
from tier_local.tasks.check import load_records, write_split
from tier_local.training.learner import Learner

_THREADS = 1
_POISONER = "poisoner"
_TASKS = {
    "glucose": (_kind_tasks.build_glucose, "rmse", 1.02),
    "heart": (_kind_tasks.build_heart, "auroc", 0.02),
    "fraud": (_kind_tasks.build_fraud, "auprc", 0.03),
    "xray": (_kind_tasks.build_xray, "auroc", 0.02),
    "ner": (_kind_tasks.build_ner, "f1", 0.03),
}


@dataclass
class _Result:
    metrics: dict[str, float] = field(default_factory=dict)
    """The test metric of `untrained`, `central`, `federated` and each network alone."""
    poison_accepted: list[bool] = field(default_factory=list)
    weak_poison_accepted: list[bool] = field(default_factory=list)
    honest_refused: list[bool] = field(default_factory=list)


@dataclass(frozen=True)
class _Network(InProcessNetwork):
    """A network that trains once per round, and proposes the same if the round is played again."""

    proposals: dict[int, Tensors] = field(default_factory=dict)

    def train(self, parent: Parent, round_number: int) -> Tensors:
        if round_number not in self.proposals:
            self.proposals[round_number] = super().train(parent, round_number)
        return self.proposals[round_number]


class _Experiment:
    """One task with one seed."""

    def __init__(self, task: KindTask, seed: int, work: Path) -> None:
        self._task, self._cache = task, work / "models" if TINY else Path("var/models")
        model = task.model and (str(save_tiny_encoder(work / "encoder")) if TINY else task.model)
        options = {key: parse_cell(value) for key, value in parse_assignments(task.options, "").items()}
        draft = collegium.draft(
            max(task.networks, key=len),
            model,
            kind=task.kind,
            options=options,
            model_cache=self._cache,
            columns=parse_assignments(task.columns, ""),
        ).update(training={"seed": seed})
        if model and not TINY:
            # A third of the time, because the output of the lower blocks is cached.
            draft = draft.update(adapter={"layers_to_transform": [4, 5]})
        spec = self._spec = draft.build(work).spec
        self._terms = Terms.parse(spec.default_terms | ({"rounds": 1} if TINY else {}))
        self._initial = read_parent(spec, spec.initial_adapter_digest, (work / ADAPTER_FILE).read_bytes())
        self._kind = draft.load_kind()
        self._folders, self._examples = {}, {}
        for number, rows in enumerate(task.networks, 1):
            folder = self._folders[f"network-{number}"] = work / f"network-{number}"
            write_split(draft.check(rows), folder)
            self._examples[folder.name] = self._kind.encode(
                read_records(folder / TRAINING_FILE, spec.data)
            ).examples
        records = load_records(self._kind, write_rows(work / "test.jsonl", task.test))
        self._test = self._kind.encode(records).examples
        self._learner = Learner(self._kind, spec, _THREADS)

    def run(self, metric: str) -> _Result:
        result = _Result()
        pooled = [example for examples in self._examples.values() for example in examples]
        adapters = {"untrained": self._initial.adapter, "federated": self._train_federated(result)}
        for name, examples in {"central": pooled, **self._examples}.items():
            adapters[name] = self._train_alone(examples)
        targets = collate([example.target for example in self._test])
        for name, adapter in adapters.items():
            test = EncodedDataset(self._test, [], [], 0)
            outputs = self._kind.infer(self._learner.model, adapter, test, 0, lambda *_: None).outputs
            result.metrics[name] = self._kind.metrics(outputs, targets)[metric]
        return result

    def _train_alone(self, examples: Sequence[ArrayExample]) -> Tensors:
        """Train for the epochs of all rounds, with one optimizer and no limit on the steps."""
        document, rounds = json.loads(self._spec.canonical_bytes()), self._terms.rounds
        training = document["training"]
        training |= {"steps": 100_000, "epochs": training["epochs"] * rounds}
        training["schedule"]["rounds"] = 1
        learner = Learner(self._kind, TaskSpec.parse(json.dumps(document).encode()), _THREADS)
        return learner.train(self._initial.adapter, examples, str(training["seed"]), 1, _ignore).tensors

    def _train_federated(self, result: _Result) -> Tensors:
        spec, terms, parent, site_cache = (
            self._spec,
            self._terms,
            self._initial,
            SiteCache(self._spec.digest, self._kind),
        )
        honest = {
            name: _Network(spec, {name: folder}, self._cache, _THREADS, site_cache)
            for name, folder in self._folders.items()
        }
        largest = max(honest, key=lambda name: len(self._examples[name]))
        poisoned = [
            replace(each, target=np.asarray(self._task.poison(each.target)))
            for each in self._examples[largest]
        ]
        for clean in simulate_rounds(spec, terms, parent, honest):
            number = clean.number
            trained = self._learner.train(parent.adapter, poisoned, str(number), 1, _ignore).tensors
            boosted = {
                name: old + (len(honest) + 1) * (trained[name] - old) for name, old in parent.adapter.items()
            }
            attacks = [(boosted, result.poison_accepted)]
            # With a pretrained model, this would take too long.
            if self._task.model is None:
                weak = self._learner.train(parent.adapter, poisoned, str(number), number, _ignore).tensors
                attacks.append((weak, result.weak_poison_accepted))
            result.honest_refused += [each is not Standing.ACCEPTED for each in clean.standings.values()]
            for proposal, outcomes in attacks:
                poisoner = replace(honest[largest], proposals={number: proposal})
                standings = simulate_round(
                    spec, terms, number, parent, honest | {_POISONER: poisoner}
                ).standings
                outcomes.append(standings[_POISONER] is Standing.ACCEPTED)
                result.honest_refused += [standings[name] is not Standing.ACCEPTED for name in honest]
            parent = clean.model
        return parent.adapter


def _ignore(*_: object) -> None:
    pass


@cache
def _measure(name: str, seed: int) -> _Result:
    build, metric, _ = _TASKS[name]
    with tempfile.TemporaryDirectory() as folder:
        result = _Experiment(build(seed), seed, Path(folder)).run(metric)
    sys.stderr.write(f"{name}, seed {seed}: {result.metrics}\n")
    return result


def _compare(name: str) -> Iterator[Row]:
    _, metric, target = _TASKS[name]
    runs = [_measure(name, seed).metrics for seed in SEEDS]
    means = {method: fmean(each[method] for each in runs) for method in runs[0]}
    how = f"means of {len(runs)} seeds: " + ", ".join(
        f"{method} {value:.3f}" for method, value in means.items()
    )
    if metric == "rmse":
        yield Row.at_most(
            f"kinds.{name}_rmse_vs_central", means["federated"] / means["central"], "x", target, how
        )
        ratio, how = means["federated"] / means["untrained"], "the untrained model repeats the last value"
        yield Row.at_most(f"kinds.{name}_rmse_vs_last_value", ratio, "x", 0.999, how)
    else:
        yield Row.at_most(
            f"kinds.{name}_{metric}_gap", means["central"] - means["federated"], "", target, how
        )


def _count_votes(names: Sequence[str]) -> Iterator[Row]:
    for outcome in ("poison_accepted", "honest_refused", "weak_poison_accepted"):
        found = {
            name: [each for seed in SEEDS for each in getattr(_measure(name, seed), outcome)]
            for name in names
        }
        votes = [vote for each in found.values() for vote in each]
        how = ", ".join(f"{name} {sum(each)} of {len(each)}" for name, each in found.items() if each)
        if outcome != "weak_poison_accepted":
            yield Row.at_most(f"kinds.{outcome}_share", fmean(votes), "", 0.05, how)
        elif votes:
            yield Row.without_target(f"kinds.{outcome}_share", fmean(votes), "", how)


def run(names: Sequence[str] = tuple(_TASKS)) -> Iterator[Row]:
    """Yield each task's comparison, and the shares of wrong votes over all of them."""
    if not (TINY or os.environ.get("DATA")):
        sys.stderr.write("kinds is left out: set DATA to the folder of its data sets\n")
        return
    for name in names:
        yield from _compare(name)
    yield from _count_votes(names)


PARTS = {name: partial(run, [name]) for name in _TASKS}
