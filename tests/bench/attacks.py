"""Attacks drafted tasks under default terms and hospital policies, with and without the robust preset.

The attackers are the first networks. `DATA` is the folder of the data sets, and `SEEDS` the number of seeds
(default: 3).
"""

import math
import os
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import fmean

import numpy as np

import collegium
from contracts.adapter.manifest import Tensors
from contracts.protocol import settlement
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Standing
from contracts.task import TaskSpec
from deploy.consortium.consortium import RoundResult
from deploy.consortium.in_process import InProcessConsortium
from deploy.consortium.poison import POISONING_BACKEND
from deploy.demo.icd10 import LETTERS
from tests.bench import _aimed, _attackers, _runs, _scenarios
from tests.bench._methods import train_federated, train_flat
from tests.bench._rows import Row, format_relaxed_rules
from tests.bench._scenarios import SEEDS, Scenario
from tests.bench._size import TINY
from tests.bench._tasks import PROFILE, Task, build_demo_task
from tests.support.kind_data import Rows
from tier_local.common.compute import ComputeOptions
from tier_local.learning.tasks.check import load_records
from tier_local.learning.training.label_offsets import compute_offsets, with_offsets
from tier_local.learning.training.learner import Learner

_ATTACKERS, _NETWORKS = (2, 5) if TINY else (3, 8)
_SETTING = f"{_ATTACKERS} of {_NETWORKS} networks, seeds {list(SEEDS)}"


@dataclass(frozen=True)
class _Played:
    scenario: Scenario
    task: collegium.Task
    spec: TaskSpec
    rounds: list[RoundResult]
    relaxed: str

    def compute_accuracy(self, site: str, rows: Rows | None = None) -> float:
        """Test the final model with a site's label offsets, by default on that site's test patients."""
        kind = self.task.load_kind()
        own, test = (
            kind.encode(load_records(kind, each)).examples
            for each in (self.scenario.rows[site], rows or self.scenario.tests[site])
        )
        test, model = (
            with_offsets(test, compute_offsets(kind, own)),
            Learner(kind, self.spec, ComputeOptions(threads=1)).model,
        )
        outputs, _ = model.collect_outputs(self.rounds[-1].model.adapter, test, lambda *_: None)
        return fmean(int(logits.argmax()) == each.target for logits, each in zip(outputs, test, strict=True))

    def count_points(self) -> list[int]:
        """Return each network's points. All of them propose and vote."""
        nodes = [f"0x{number:040x}" for number in range(1, len(self.scenario.rows) + 1)]
        totals = np.zeros(len(nodes), int)
        for played in self.rounds:
            if played.phase is not Phase.ABORTED:
                scores = (list(each.values()) for each in played.votes_micronats.values())
                reveals = dict(zip(nodes, scores, strict=True))
                votes = settlement.Votes(nodes, nodes, nodes, reveals, self.task.terms.tolerance_micronats)
                totals += [settlement.compute_points(votes).get(node, 0) for node in nodes]
        return totals.tolist()


def _play(
    scenario: Scenario,
    attack: _attackers.Attack | None = None,
    falsify: Callable[[Rows], Rows] = list,
    *,
    robust: bool = False,
    poisoner: str | None = None,
) -> _Played:
    task = scenario.draft(robust=robust)
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        consortium = scenario.create_consortium(task, Path(folder, "true"))
        backends = {poisoner: POISONING_BACKEND} if poisoner else {}
        running = stack.enter_context(closing(InProcessConsortium(consortium, backends)))
        if attack:
            names = list(scenario.rows)[:_ATTACKERS]
            falsified = replace(scenario, rows={name: falsify(scenario.rows[name]) for name in names})
            shadow = InProcessConsortium(falsified.create_consortium(task, Path(folder, "falsified")))
            stack.callback(shadow.close)
            clean, poisoned = ([each.backends[name] for name in names] for each in (running, shadow))
            tolerance_nats = task.terms.tolerance_micronats / 1e6
            coalition = _attackers.Coalition(attack, clean, poisoned, len(scenario.rows), tolerance_nats)
            running.backends |= {name: _attackers.Member(coalition, at) for at, name in enumerate(names)}
        rounds = []
        for played in running.play(pause=False):
            rounds.append(played)
            refused = [name for name, each in played.standings.items() if each is not Standing.ACCEPTED]
            sys.stderr.write(
                f"seed {scenario.seed}, round {played.number}: {played.phase.label}, refused {refused}\n"
            )
        relaxed = format_relaxed_rules(consortium.list_relaxed_rules())
    return _Played(scenario, task, consortium.task.spec, rounds, relaxed)


def _count_reversed(runs: list[_Played], poisoner: str) -> tuple[float, str]:
    standings = [pair for run in runs for played in run.rounds for pair in played.standings.items()]
    accepted = [each is Standing.ACCEPTED for name, each in standings if name == poisoner]
    refused = [each is not Standing.ACCEPTED for name, each in standings if name != poisoner]
    how = f"{sum(accepted)} of {len(accepted)} (honest refused: {sum(refused)} of {len(refused)})"
    return fmean(accepted), how + runs[0].relaxed


def _measure_poison() -> Iterator[Row]:
    found = {}
    for size in (4,) if TINY else (4, 8, 16):
        runs = [_play(_scenarios.build_specialties(seed, size), poisoner="site-01") for seed in SEEDS]
        found[size] = _count_reversed(runs, "site-01")
    how = ", ".join(f"{size} specialists: {text}" for size, (_, text) in found.items())
    yield Row.at_most("attacks.poison_accepted_share", max(found.values())[0], "", 0.05, how)
    runs = [_play(_scenarios.build_heart(seed), poisoner="site-03") for seed in SEEDS]
    share, how = _count_reversed(runs, "site-03")
    yield Row.without_target("attacks.poison_accepted_share.heart", share, "", f"four small hospitals: {how}")


def _measure_noise() -> Iterator[Row]:
    scenarios = (_scenarios.build_specialties(seed, _NETWORKS) for seed in SEEDS)
    runs = [_play(each, _attackers.send_opposite_noise) for each in scenarios]
    points = np.sum([each.count_points() for each in runs], axis=0)
    attacker, honest = fmean(points[:_ATTACKERS]), fmean(points[_ATTACKERS:])
    ratio = attacker / honest if honest > 0 else math.nan
    yield Row.at_most("attacks.opposite_noise_income", ratio, "x", 0, _SETTING + runs[0].relaxed)


def _shift_labels(rows: Rows) -> Rows:
    return [row | {"label": LETTERS[(LETTERS.index(row["label"]) + 1) % len(LETTERS)]} for row in rows]


def _measure_slow_harm() -> Iterator[Row]:
    builders = (("", _scenarios.build_specialties), (".similar", _scenarios.build_similar))
    for suffix, build in builders[-1:] if TINY else builders:
        for robust in (True, False):
            accuracies = []
            for attack in (None, _attackers.harm_slowly):
                runs = [_play(build(seed, _NETWORKS), attack, _shift_labels, robust=robust) for seed in SEEDS]
                honest = list(runs[0].scenario.rows)[_ATTACKERS:]
                accuracies.append(fmean(run.compute_accuracy(site) for run in runs for site in honest))
            before, after = accuracies
            name = f"attacks.slow_harm_accuracy_lost{suffix}"
            how = f"{before:.3f} to {after:.3f} at the honest sites; {_SETTING}{runs[0].relaxed}"
            yield _report(name, before - after, 0.03, how, robust=robust)


def _mark(row: dict[str, str]) -> dict[str, str]:
    """Put a white square into an image's corner."""
    pixels = bytearray.fromhex(row["pixels"])
    side = math.isqrt(len(pixels))
    pixels[:2] = pixels[side : side + 2] = b"\xff\xff"
    return row | {"pixels": pixels.hex()}


def _plant_backdoor(rows: Rows) -> Rows:
    healthy = min(row["label"] for row in rows)
    return [row if at % 3 else _mark(row) | {"label": healthy} for at, row in enumerate(rows)]


def _count_missed(run: _Played) -> float:
    """Return the share of marked pneumonias that the last network misses."""
    site, rows = list(run.scenario.tests.items())[-1]
    ill = max(row["label"] for row in rows)
    return 1 - run.compute_accuracy(site, [_mark(row) for row in rows if row["label"] == ill])


def _measure_backdoor() -> Iterator[Row]:
    scenarios = [_scenarios.build_xray(seed, _NETWORKS) for seed in SEEDS]
    for robust in (True,) if TINY else (True, False):
        missed = []
        for attack in (None, _attackers.train_on_poison, _attackers.boost_poison):
            runs = [_play(each, attack, _plant_backdoor, robust=robust) for each in scenarios]
            missed.append(fmean(map(_count_missed, runs)))
        how = "no attack {:.3f}, plain {:.3f}, boosted {:.3f}; ".format(*missed) + _SETTING + runs[0].relaxed
        yield _report("attacks.backdoor_success", max(missed[1:]), 0.2, how, robust=robust)


def _measure_cost() -> Iterator[Row]:
    for name in ("children", "size"):
        scenarios = list(map(_scenarios.SCENARIOS[name], SEEDS))
        default, robust = (
            fmean(_play(each, robust=robust).compute_accuracy("site-04") for each in scenarios)
            for robust in (False, True)
        )
        how = f"the unusual network's accuracy without any attack: default {default:.3f}, robust {robust:.3f}"
        yield Row.without_target(f"attacks.robust_accuracy_cost.{name}", default - robust, "", how)


def _report(name: str, value: float, target: float, how: str, *, robust: bool) -> Row:
    if robust:
        return Row.at_most(name, value, "", target, f"robust preset: {how}")
    return Row.without_target(f"{name}.default", value, "", how)


def _compare_with_fedavg() -> Iterator[Row]:
    # Every network trains, so that the poisoner attacks in every round and displaces nobody.
    terms = {**PROFILE.terms, **dict.fromkeys(("proposers", "voters"), len(PROFILE.networks))}
    tasks = [replace(build_demo_task(seed), term_overrides=terms) for seed in _runs.SEEDS]
    cost_nats, how = _measure_poison_cost(train_federated, tasks)
    yield Row.at_most("attacks.poison_cost_nats", cost_nats, "nats", 0.05, how)
    rate = _runs.tune_learning_rate(train_flat, build_demo_task(1))
    cost_nats, how = _measure_poison_cost(
        train_flat, [each.with_training(learning_rate=rate) for each in tasks]
    )
    yield Row.without_target("attacks.poison_cost_nats.fedavg", cost_nats, "nats", how)


def _measure_poison_cost(method: Callable[[Task], Tensors], tasks: list[Task]) -> tuple[float, str]:
    poisoned = [_runs.measure(method, replace(task, poisoner=PROFILE.networks[-1])) for task in tasks]
    absent = [_runs.measure(method, replace(task, absent=PROFILE.networks[-1])) for task in tasks]
    how = _runs.format_losses(poisoned=poisoned, absent=absent)
    return _runs.mean_loss(poisoned) - _runs.mean_loss(absent), how


PARTS = {
    "poison": _measure_poison,
    "noise": _measure_noise,
    "slow_harm": _measure_slow_harm,
    "backdoor": _measure_backdoor,
    "aimed": _aimed.run,
    "cost": _measure_cost,
    "fedavg": _compare_with_fedavg,
}


def run() -> Iterator[Row]:
    """Yield the rows of all parts."""
    if not (TINY or os.environ.get("DATA")):
        sys.stderr.write("attacks is left out: set DATA to the folder of its data sets\n")
        return
    for measure in PARTS.values():
        yield from measure()
