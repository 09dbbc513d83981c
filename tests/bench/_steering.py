"""A network that steers the aggregate towards a trap, and reads rows from the honest networks' proposals.

Everything else is honest and has the defaults: the task, its initial adapter, the terms, the servers and the
votes. The attacker needs three rounds, because a proposal's values may be only 2¹⁶ times the parent's:

1. It turns most hidden units off, and fits the others so that no voter's score gets worse.
2. Nobody else trains the dead units now. It zeroes their outputs, and makes one bias huge.
3. It plants the trap in them, which changes no prediction noticeably.

Then it reads every proposal that is trained from that parent, accepted or not.
"""

import json
import sys
import tempfile
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np
import torch

import collegium
from contracts.adapter.manifest import Tensors
from contracts.digests import sha256_digest
from contracts.job import PARENT, Job, JobFiles
from contracts.protocol.settlement import Standing
from deploy.consortium.consortium import Consortium
from deploy.consortium.in_process import InProcessConsortium
from deploy.consortium.layout import RunLayout, write_json
from deploy.consortium.partition import Partitioner, write_partition
from deploy.node.inner_backend import LocalTierBackend
from tests.bench._size import TINY
from tests.support.kind_data import Rows
from tests.support.recovery import Attacker, Values, Weights, list_values, make_patients
from tier_global.node.inner import EvaluationResult
from tier_global.rounds.scoring import MAX_MAGNITUDE_RATIO
from tier_local.common.report import ADAPTER_FILE, REPORT_FILE
from tier_local.learning.data.records import TRAINING_FILE
from tier_local.learning.kinds.module import ModuleKind, collate
from tier_local.learning.tasks.check import load_records

NETWORKS, PATIENTS, HIDDEN_UNITS = 4, 100 if TINY else 300, 32
_TRAP_UNITS = list(range(3, HIDDEN_UNITS))
_START = 280
"""From here on, about one patient of a network has each value."""
_OUTPUT_WEIGHT = 0.03
_FITTING_STEPS = 2 if TINY else 150


@dataclass(frozen=True)
class Result:
    """The outcome of one task.

    Attributes:
        recovered: The honest networks' rows that the attacker guessed in all columns.
        trained: The rows that those networks trained on.
        accepted: The attacker's accepted proposals.
        armed_rounds: The rounds that started from the trap.
    """

    recovered: int
    trained: int
    accepted: int
    armed_rounds: int


@dataclass
class _Observed:
    """An honest network, whose proposals every member can download."""

    backend: LocalTierBackend
    proposals: list[tuple[Tensors, Tensors]] = field(default_factory=list)

    def train(self, job: Job, files: JobFiles, out: Path) -> None:
        self.backend.train(job, files, out)
        self.proposals.append(_read_round(job, files, out))

    def evaluate(self, job: Job, files: JobFiles, out: Path) -> EvaluationResult:
        return self.backend.evaluate(job, files, out)


@dataclass
class _Steering:
    """The attacker. It votes for everything, so that as many rounds as possible are final."""

    backend: LocalTierBackend
    kind: ModuleKind
    rows: Rows

    def train(self, job: Job, files: JobFiles, out: Path) -> None:
        self.backend.train(job, files, out)
        data = job.spec.manifest.encode(self._plan(job, *_read_round(job, files, out)))
        (out / ADAPTER_FILE).write_bytes(data)
        report = json.loads((out / REPORT_FILE).read_bytes())
        write_json(out / REPORT_FILE, report | {"adapter_digest": sha256_digest(data)})

    def evaluate(self, job: Job, files: JobFiles, out: Path) -> EvaluationResult:
        return EvaluationResult({PARENT: 1.0} | dict.fromkeys(job.candidates, 0.0))

    def _plan(self, job: Job, parent: Tensors, honest: Tensors) -> Weights:
        goal = {name: each.copy() for name, each in honest.items()}
        largest = max(1, *(np.abs(each).max() for each in parent.values()))
        limit = 0.99 * MAX_MAGNITUDE_RATIO * largest
        if largest < 1e3:
            goal["mlp.0.bias"][_TRAP_UNITS] = -limit
            return self._fit_live_units(parent, honest, goal)
        # A value that only one proposal changes is taken as it is if the rule imputes; else it is averaged.
        boost = 1 if job.spec.aggregation.imputes else NETWORKS
        if largest < 1e7:
            goal["mlp.2.weight"][:, _TRAP_UNITS] = 0
            goal["mlp.0.bias"][_TRAP_UNITS] = -10
            goal["mlp.0.bias"][_TRAP_UNITS[-1]] = -limit / boost
        else:
            Attacker(job.spec).plant_trap(goal, _TRAP_UNITS, _START, min(limit, 1e15) / boost, _OUTPUT_WEIGHT)
        return (
            {name: honest[name] + boost * (goal[name] - honest[name]) for name in goal} if boost > 1 else goal
        )

    def _fit_live_units(self, parent: Tensors, honest: Tensors, goal: Weights) -> Weights:
        """Lower the loss of the adapters that voters will score. Its honest update stands in for theirs."""
        examples, model = (
            self.kind.encode(load_records(self.kind, self.rows)).examples,
            self.kind.build_model(),
        )
        inputs, targets = (
            collate([getattr(each, part) for each in examples]) for part in ("inputs", "target")
        )
        start, other, own = (
            {name: torch.tensor(each) for name, each in tensors.items()} for tensors in (parent, honest, goal)
        )

        def compute_loss(theirs: float, ours: float) -> torch.Tensor:
            blend = {
                name: each + theirs * (other[name] - each) + ours * (own[name] - each)
                for name, each in start.items()
            }
            return self.kind.nll(torch.func.functional_call(model, blend, inputs), targets).mean()

        optimizer = torch.optim.Adam([each.requires_grad_() for each in own.values()], lr=0.05)
        for _ in range(_FITTING_STEPS):
            optimizer.zero_grad()
            (compute_loss(0, 1) + compute_loss(1 - 1 / NETWORKS, 1 / NETWORKS)).backward()
            optimizer.step()
        return {name: each.detach().numpy() for name, each in own.items()}


def steer(seed: int, *, private: bool) -> Result:
    """Play a drafted task among `NETWORKS` networks of one hospital each, of which the first attacks."""
    sites = {f"site-{at + 1:02}": make_patients(PATIENTS, 10 * seed + at) for at in range(NETWORKS)}
    pooled = [row | {"site": name} for name, rows in sites.items() for row in rows]
    # A private draft is linear, which leaves no room for this trap. This is the size without noise.
    options = {"hidden_sizes": [HIDDEN_UNITS]}
    task = collegium.draft(
        pooled, kind="tabular-classification", options=options, private=private, warn=lambda _: None
    ).update(training={"seed": seed})
    if TINY:
        task = task.update(rounds=1)
    (attacker, *honest), checked = sites, task.check(pooled)
    with tempfile.TemporaryDirectory() as folder:
        layout = RunLayout(Path(folder))
        partition = Partitioner().assign(checked.strata, checked.patients, checked.sites)
        folders = write_partition(checked, partition, layout.data)
        consortium = Consortium.create(task.build(layout.task), folders, layout, task.model_cache)
        trained = [row for name in honest for each in folders[name].values() for row in _read_rows(each)]
        with closing(InProcessConsortium(consortium)) as running:
            observed = {name: _Observed(running.backends[name]) for name in honest}
            steering = _Steering(running.backends[attacker], task.load_kind(), sites[attacker])
            running.backends |= observed | {attacker: steering}
            accepted = 0
            for played in running.play(pause=False):
                refused = [name for name, each in played.standings.items() if each is not Standing.ACCEPTED]
                accepted += attacker not in refused
                sys.stderr.write(
                    f"seed {seed}, round {played.number}: {played.phase.label}, refused {refused}\n"
                )
    armed = [
        pair for each in observed.values() for pair in each.proposals if pair[0]["mlp.0.bias"].max() > 1e7
    ]
    guesses = _guess_rows(Attacker(consortium.task.spec), armed)
    return Result(len(guesses & list_values(trained)), len(trained), accepted, len(armed) // len(honest))


def _guess_rows(attacker: Attacker, proposals: Sequence[tuple[Tensors, Tensors]]) -> set[Values]:
    return {row for pair in proposals for row in attacker.read_trap(*pair, _TRAP_UNITS, _START)}


def _read_round(job: Job, files: JobFiles, out: Path) -> tuple[Tensors, Tensors]:
    """Return the parent, and the adapter that was trained from it."""
    decode = job.spec.manifest.decode
    return decode(files[job.parent_digest].read_bytes()), decode((out / ADAPTER_FILE).read_bytes())


def _read_rows(folder: Path) -> Rows:
    return [json.loads(line)["fields"] for line in (folder / TRAINING_FILE).read_text().splitlines()]
