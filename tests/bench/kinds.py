"""Compares federated, central and single-network training for the built-in task kinds, and tries a poisoner.

Every task uses a draft without noise, as a rule for its largest network's data, default terms and hospital
policies. The baselines are those of `collegium simulate`.

Each round is played again from the same parent with one more network, which trains on falsified targets. It
uses the first round's learning rate and multiplies its update by the number of networks (model replacement,
arXiv:1807.00459). A second, weak poisoner follows the task's schedule, and so changes little in late rounds.

`DATA` is the folder of the data sets, and `SEEDS` the number of seeds (default: 3).
"""

import os
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import cache, partial
from pathlib import Path
from statistics import fmean

import numpy as np

import collegium
from contracts.adapter.manifest import Buffer
from contracts.job import Job, JobFiles
from contracts.protocol.settlement import Standing
from deploy.consortium.baselines import Baselines
from deploy.consortium.consortium import Consortium
from deploy.consortium.in_process import InProcessConsortium
from deploy.consortium.layout import RunLayout
from deploy.consortium.partition import write_partition
from deploy.node.inner_backend import LocalTierBackend
from tests.bench import _kind_tasks
from tests.bench._kind_tasks import KindTask
from tests.bench._rows import Row, format_relaxed_rules
from tests.bench._runs import SEEDS
from tests.bench._size import TINY
from tests.support.kind_data import Rows, save_tiny_encoder
from tier_global.node.inner import EvaluationResult
from tier_local.common.compute import ComputeOptions
from tier_local.common.report import ADAPTER_FILE, REPORT_FILE
from tier_local.learning.data.records import TRAINING_FILE, read_records
from tier_local.learning.training.learner import Learner
from tier_local.site.simulated import ApprovalOptions

_POISONER = "poisoner"
_FEW_PATIENTS = ("glucose",)
"""The tasks whose hospitals hold out too few patients for the default groups."""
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
    """The test metric of `base`, `central`, `federated` and each network alone."""
    relaxed_rules: list[str] = field(default_factory=list)
    poison_accepted: list[bool] = field(default_factory=list)
    weak_poison_accepted: list[bool] = field(default_factory=list)
    honest_refused: list[bool] = field(default_factory=list)


@dataclass
class _Replaying:
    """A network that trains once per round, and proposes the same if the round is played again."""

    backend: LocalTierBackend
    proposals: dict[int, bytes] = field(default_factory=dict)
    report: bytes = b"{}"
    """States the network's size. The poisoner states none, and so gets the median weight."""

    def train(self, job: Job, files: JobFiles, out: Path) -> None:
        if job.round_number not in self.proposals:
            self.backend.train(job, files, out)
            self.proposals[job.round_number] = (out / ADAPTER_FILE).read_bytes()
            self.report = (out / REPORT_FILE).read_bytes()
        (out / REPORT_FILE).write_bytes(self.report)
        (out / ADAPTER_FILE).write_bytes(self.proposals[job.round_number])

    def evaluate(self, job: Job, files: JobFiles, out: Path) -> EvaluationResult:
        return self.backend.evaluate(job, files, out)


class _Experiment:
    """One task with one seed, as `collegium draft --no-private` writes it."""

    def __init__(self, task: KindTask, seed: int, work: Path, policy: dict[str, object]) -> None:
        cache = work / "models" if TINY else Path("var/models").resolve()
        model = task.model and (str(save_tiny_encoder(work / "encoder")) if TINY else task.model)
        self._task, largest = task, max(task.networks, key=len)
        draft = collegium.draft(
            task.sample or largest,
            model,
            kind=task.kind,
            options=task.options,
            one_row_per_person="subject" not in largest[0],
            private=False,
            model_cache=cache,
            columns=task.columns,
        )
        draft = draft.update(training={"seed": seed}, rounds=1 if TINY else draft.terms.rounds)
        if model and not TINY:
            # A third of the time, because the output of the lower blocks is cached.
            draft = draft.update(adapter={"layers_to_transform": [4, 5]})
        built, layout = draft.build(work / "task"), RunLayout(work)
        for number, rows in enumerate(task.networks, 1):
            checked, name = draft.check(rows), f"network-{number}"
            folders = write_partition(checked, {name: {name: range(len(checked.lines))}}, layout.data)
        self._honest = Consortium.create(built, folders, layout, cache, policy=policy)
        folders = {**folders, _POISONER: folders[f"network-{task.networks.index(largest) + 1}"]}
        # Each round is played once without a poisoner, and once with each.
        approval = ApprovalOptions(min_rounds=3 * built.terms.rounds)
        self._attacked = Consortium.create(built, folders, layout, cache, policy=policy, approval=approval)
        self._spec, self._kind = built.spec, draft.load_kind()
        self._run = collegium.Run.create(work / "run", built.spec, model_cache=cache, columns=draft.columns)

    def run(self, metric: str) -> _Result:
        result = _Result(relaxed_rules=self._honest.list_relaxed_rules())
        with closing(InProcessConsortium(self._attacked)) as consortium:
            self._run.add_adapter("federated", self._train_federated(consortium, result))
        for name, adapter in Baselines(self._honest).train(self._honest.networks):
            self._run.add_adapter(name, adapter)
        test = self._task.test
        result.metrics = (
            self._test_each_site(test, metric) if isinstance(test, tuple) else self._test(test, metric)
        )
        return result

    def _test(self, rows: Rows, metric: str) -> dict[str, float]:
        models = self._run.evaluate(rows, intervals=False).models
        return {name: scores[metric].value for name, scores in models.items()}

    def _test_each_site(self, tests: Sequence[Rows], metric: str) -> dict[str, float]:
        """Average over the sites where the metric is defined, by their patients. `alone` is their own."""
        sites, sizes = [], []
        for number, rows in enumerate(tests, 1):
            if np.isfinite((values := self._test(rows, metric))["base"]):
                sites.append(values | {"alone": values[f"network-{number} alone"]})
                sizes.append(len(rows))
        return {
            name: fmean([each[name] for each in sites], sizes)
            for name in ("base", "alone", "federated", "central")
        }

    def _train_federated(self, consortium: InProcessConsortium, result: _Result) -> Buffer:
        spec, parent = self._spec, self._honest.read_initial_adapter()
        honest = consortium.backends = {name: _Replaying(each) for name, each in consortium.backends.items()}
        poisoner, learner = honest.pop(_POISONER), Learner(self._kind, spec, ComputeOptions(threads=1))
        (folder,) = self._attacked.data_folders[_POISONER].values()
        poisoned = [
            replace(each, target=np.asarray(self._task.poison(each.target)))
            for each in self._kind.encode(read_records(folder / TRAINING_FILE, spec.data)).examples
        ]
        for clean in consortium.play():
            number = clean.number
            trained = learner.train(parent.adapter, poisoned, str(number), 1, _ignore).tensors
            boosted = {
                name: old + (len(honest) + 1) * (trained[name] - old) for name, old in parent.adapter.items()
            }
            attacks = [(boosted, result.poison_accepted)]
            # With a pretrained model, this would take too long.
            if self._task.model is None:
                weak = learner.train(parent.adapter, poisoned, str(number), number, _ignore).tensors
                attacks.append((weak, result.weak_poison_accepted))
            result.honest_refused += [each is not Standing.ACCEPTED for each in clean.standings.values()]
            consortium.backends = honest | {_POISONER: poisoner}
            for proposal, outcomes in attacks:
                poisoner.proposals[number] = spec.manifest.encode(proposal)
                standings = consortium.play_round(number, parent).standings
                outcomes.append(standings[_POISONER] is Standing.ACCEPTED)
                result.honest_refused += [standings[name] is not Standing.ACCEPTED for name in honest]
            consortium.backends, parent = honest, clean.model
        return parent.data


def _ignore(*_: object) -> None:
    pass


@cache
def _measure(name: str, seed: int) -> _Result:
    build, metric, _ = _TASKS[name]
    policy = {"min_group_records": 1} if TINY or name in _FEW_PATIENTS else {}
    with tempfile.TemporaryDirectory() as folder:
        result = _Experiment(build(seed), seed, Path(folder), policy).run(metric)
    sys.stderr.write(f"{name}, seed {seed}: {result.metrics}\n")
    return result


def _compare(name: str) -> Iterator[Row]:
    _, metric, target = _TASKS[name]
    runs = [_measure(name, seed).metrics for seed in SEEDS]
    means = {method: fmean(each[method] for each in runs) for method in runs[0]}
    how = f"means of {len(runs)} seeds: " + ", ".join(
        f"{method} {value:.3f}" for method, value in means.items()
    )
    how += format_relaxed_rules(_measure(name, SEEDS[0]).relaxed_rules)
    if metric == "rmse":
        yield Row.at_most(
            f"kinds.{name}_rmse_vs_central", means["federated"] / means["central"], "x", target, how
        )
        ratio, how = means["federated"] / means["base"], "the untrained model repeats the last value"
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
        how += format_relaxed_rules(rule for name in names for rule in _measure(name, SEEDS[0]).relaxed_rules)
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
