"""`learning.quick`: the product's simulation on three small tasks, against stored runs of flat FedAvg.

`TASKS` selects some of the tasks. `TRY` holds keys of a draft as TOML, which are compared with the draft.
"""

import math
import multiprocessing
import os
import tomllib
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from itertools import product
from statistics import fmean, stdev
from typing import TypeVar

import torch

from contracts.task.defaults import DraftSettings
from tests.bench._flat_baselines import BASELINES
from tests.bench._methods import train_federated
from tests.bench._quick_tasks import QUICK_TASKS, build_quick_task
from tests.bench._rows import Row, format_relaxed_rules
from tests.bench._runs import Result, measure
from tests.bench._scenarios import SEEDS
from tests.bench._shortcuts import skip_redundant_work
from tests.bench._tasks import add_model, make_scratch_folder

T = TypeVar("T")
Runs = dict[str, list[Result]]
"""Each seed's result, by task."""

_TASKS = os.environ["TASKS"].split(",") if os.environ.get("TASKS") else list(QUICK_TASKS)
_FREE_TEXT = "medquad"


def run() -> Iterator[Row]:
    """Yield the differences to flat FedAvg, or those that `TRY` makes."""
    if unknown := set(_TASKS).difference(QUICK_TASKS):
        raise ValueError(f"TASKS: {min(unknown)} is not one of {', '.join(QUICK_TASKS)}")
    if changes := tomllib.loads(os.environ.get("TRY", "")):
        tried, drafted = _simulate(changes), _simulate({})
        for name in _TASKS:
            yield _compare(f"learning.quick.vs_draft_nats.{name}", tried[name], drafted[name])
        yield _count_refusals(tried)
        return
    ours, jobs = _simulate({}), list(product(BASELINES, _TASKS))
    baselines = dict(zip(jobs, map_on_cores(_measure_baseline, jobs), strict=True))
    for baseline in BASELINES:
        prefix = f"learning.quick.vs_{baseline}_nats"
        rows = {name: _compare(f"{prefix}.{name}", ours[name], *baselines[baseline, name]) for name in _TASKS}
        yield from rows.values()
        if baseline == "flat" and (values := [rows[name].value for name in _TASKS if name != _FREE_TEXT]):
            yield Row.at_most(prefix, max(values), "nats", -0.03, "the worse classification task")
    yield _count_refusals(ours)


def run_compression() -> Iterator[Row]:
    """Yield the loss that compression costs on each task."""
    compressed, whole = _simulate({}), _simulate({"compression": {"method": "none"}})
    for name in _TASKS:
        row = _compare(f"learning.compression_loss_nats.{name}", compressed[name], whole[name])
        yield Row.at_most(row.name, row.value, row.unit, 0.03, row.how)


def _simulate(changes: DraftSettings) -> Runs:
    results = iter(map_on_cores(partial(_measure, changes), list(product(_TASKS, SEEDS))))
    return {name: [next(results) for _ in SEEDS] for name in _TASKS}


def _measure(changes: DraftSettings, name: str, seed: int) -> Result:
    with skip_redundant_work(task := build_quick_task(name, seed, changes)):
        return measure(train_federated, task)


def _measure_baseline(baseline: str, name: str) -> tuple[list[Result], str]:
    tasks = [build_quick_task(name, seed, {}) for seed in SEEDS]
    with skip_redundant_work(tasks[0]):
        return BASELINES[baseline].measure(name, tasks)


def map_on_cores(function: Callable[..., T], jobs: Sequence[tuple[object, ...]]) -> list[T]:
    """Run jobs side by side, each in a process that has one core to itself."""
    # Before forking, so that they share the model, and this process removes their folders.
    add_model()
    make_scratch_folder()
    context, cores = multiprocessing.get_context("fork"), sorted(os.sched_getaffinity(0))[: len(jobs)]
    free = context.SimpleQueue()
    for core in cores:
        free.put(core)
    with ProcessPoolExecutor(len(cores), context, _take_core, (free,)) as pool:
        return list(pool.map(function, *zip(*jobs, strict=True)))


def _take_core(free: "multiprocessing.SimpleQueue[int]") -> None:
    os.sched_setaffinity(0, {free.get()})
    # OpenMP's threads do not survive a fork.
    torch.set_num_threads(1)


def _compare(name: str, ours: Sequence[Result], theirs: Sequence[Result], settings: str = "") -> Row:
    """Return the mean of the seeds' differences in test loss, with its standard error."""
    pairs = list(zip(ours, theirs, strict=True))
    differences = [one.test_nats - other.test_nats for one, other in pairs]
    error = f"± {stdev(differences) / math.sqrt(len(pairs)):.3f}" if len(pairs) > 1 else "one seed"
    losses = (" ".join(f"{each.test_nats:.3f}" for each in results) for results in (ours, theirs))
    validation = fmean(one.validation_nats - other.validation_nats for one, other in pairs)
    how = f"{error}; {' against '.join(losses)}{settings and f' ({settings})'}; held out: {validation:+.3f}"
    rules = (rule for each in ours for rule in each.relaxed_rules)
    return Row.without_target(name, fmean(differences), "nats", how + format_relaxed_rules(rules))


def _count_refusals(runs: Runs) -> Row:
    results = [each for seeds in runs.values() for each in seeds]
    refused = [standing != "ACCEPTED" for each in results for standing in each.standings]
    rejected = [outcome != "FINAL" for each in results for outcome in each.outcomes]
    how = f"{sum(refused)} of {len(refused)} proposals; {sum(rejected)} of {len(rejected)} rounds rejected"
    return Row.without_target("learning.quick.honest_refused_share", fmean(refused), "", how)
