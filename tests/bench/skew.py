"""Measures whether each of several unlike hospitals gains by joining, on its own patients.

Every task is an unedited draft without noise, played under default terms and hospital policies. Each hospital
then personalizes the result. `DATA` is the folder of the data sets, and `SEEDS` the number of seeds
(default: 3).
"""

import os
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from statistics import fmean

import collegium
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Standing
from deploy.consortium.baselines import Baselines
from deploy.consortium.in_process import InProcessConsortium
from deploy.consortium.simulation import add_hospital_runs
from tests.bench import _sentiment
from tests.bench._rows import Row, format_relaxed_rules
from tests.bench._scenarios import SCENARIOS, SEEDS, Scenario
from tests.bench._size import TINY
from tier_local.learning.evaluation.results import ALONE, CENTRAL, LOSS, PERSONALIZED, SHARED

_MARGIN_NATS = 0.01
_TUNED_CENTRAL, _DEFAULT = "fine-tuned central", "default"
_MODELS = (ALONE, SHARED, PERSONALIZED, _DEFAULT, CENTRAL, _TUNED_CENTRAL)


@dataclass
class _Results:
    """One scenario's results: an evaluation for each site and seed, and the outcome of each proposal."""

    sites: list[collegium.Evaluation] = field(default_factory=list)
    is_refused: list[bool] = field(default_factory=list)

    def list_values(self, model: str, metric: str) -> list[float]:
        return [each.models[model][metric].value for each in self.sites]

    def compute_accuracy(self, model: str) -> float:
        return fmean(self.list_values(model, "accuracy"))

    def mark_worse(self, model: str, other: str) -> list[bool]:
        pairs = zip(self.list_values(model, LOSS), self.list_values(other, LOSS), strict=True)
        # Negated so that NaN counts as worse.
        return [not loss <= limit + _MARGIN_NATS for loss, limit in pairs]


def _play(scenario: Scenario, folder: Path, results: _Results) -> None:
    consortium = scenario.create_consortium(task := scenario.draft(), folder)
    spec, relaxed = consortium.task.spec, consortium.list_relaxed_rules()
    with closing(InProcessConsortium(consortium)) as running:
        rounds = list(running.play())
    results.is_refused += [
        each is not Standing.ACCEPTED for played in rounds for each in played.standings.values()
    ]
    final = sum(each.phase is Phase.FINAL for each in rounds)
    trained = collegium.Run.create(folder, spec, model_cache=task.model_cache, relaxed_rules=relaxed)
    add_hospital_runs(trained, consortium, rounds[-1].model, task.columns, intervals=False)
    central = (baselines := Baselines(consortium)).train_central()
    for name, test in scenario.tests.items():
        own, examples = (
            trained.hospitals[f"{name}/{name}"],
            baselines.read_examples(consortium.data_folders[name][name]),
        )
        tuned = baselines.trainer.fine_tune(
            spec.manifest.decode(central),
            own.load_adapter(ALONE),
            examples,
            task.terms.rounds,
            lambda *_: None,
        )
        own.add_adapter(CENTRAL, central)
        own.add_adapter(_TUNED_CENTRAL, spec.manifest.encode(tuned))
        found = own.evaluate(test, intervals=False)
        default = {_DEFAULT: found.models[own.default_adapter]}
        results.sites.append(found := found.model_copy(update={"models": found.models | default}))
        losses = ", ".join(f"{model} {found.models[model][LOSS].value:.3f}" for model in _MODELS)
        sys.stderr.write(
            f"seed {scenario.seed}, {final} of {len(rounds)} rounds final, {name}: loss {losses}\n"
        )


def _measure(names: Sequence[str]) -> Iterator[Row]:
    results = {name: _Results() for name in names}
    for name, own in results.items():
        start_s = time.process_time()
        for seed in SEEDS:
            with tempfile.TemporaryDirectory() as folder:
                _play(SCENARIOS[name](seed), Path(folder), own)
        how = ", ".join(f"{model} {own.compute_accuracy(model):.3f}" for model in _MODELS)
        how += f"; seeds {list(SEEDS)}, {time.process_time() - start_s:.0f} s of CPU time"
        yield Row.without_target(f"skew.accuracy.{name}", own.compute_accuracy(PERSONALIZED), "", how)
    yield from _summarize(results)


def _summarize(results: Mapping[str, _Results]) -> Iterator[Row]:
    relaxed = format_relaxed_rules(rule for each in results.values() for rule in each.sites[0].relaxed_rules)

    def count(mark: Callable[[_Results], list[bool]]) -> tuple[float, str]:
        marks = {name: mark(each) for name, each in results.items()}
        how = ", ".join(f"{name} {sum(each)} of {len(each)}" for name, each in marks.items())
        return fmean(value for each in marks.values() for value in each), how + relaxed

    def find_worst(model: str, baseline: str) -> tuple[float, str]:
        ratio, name = min(
            (each.compute_accuracy(model) / each.compute_accuracy(baseline), name)
            for name, each in results.items()
        )
        return ratio, f"{model} against {baseline}, in {name}{relaxed}"

    share, how = count(lambda each: each.mark_worse(PERSONALIZED, ALONE))
    yield Row.at_most("skew.sites_worse_than_alone_share", share, "", 0.05, how)
    share, how = count(lambda each: each.mark_worse(_DEFAULT, SHARED))
    yield Row.at_most("skew.sites_worse_than_shared_share", share, "", 0.05, how)
    share, how = count(lambda each: each.mark_worse(_DEFAULT, ALONE))
    yield Row.without_target("skew.sites_worse_than_alone_share.default", share, "", how)
    share, how = count(lambda each: each.mark_worse(SHARED, ALONE))
    yield Row.without_target("skew.sites_worse_than_alone_share.shared", share, "", how)
    # A personalized model that only copied the site's own would meet the first target.
    share, how = count(lambda each: each.mark_worse(ALONE, PERSONALIZED))
    yield Row.without_target("skew.sites_better_than_alone_share", share, "", how)
    for suffix, baseline in (("", CENTRAL), (".fine_tuned", _TUNED_CENTRAL)):
        ratio, how = find_worst(PERSONALIZED, baseline)
        yield Row.at_least(f"skew.worst_accuracy_vs_central{suffix}", ratio, "x", 0.98, how)
    ratio, how = find_worst(SHARED, CENTRAL)
    yield Row.without_target("skew.worst_accuracy_vs_central.shared", ratio, "x", how)
    share, how = count(lambda each: each.is_refused)
    yield Row.at_most("skew.honest_refused_share", share, "", 0.01, how)


def run() -> Iterator[Row]:
    """Yield the rows of all scenarios together, and then that of the language model."""
    if not (TINY or os.environ.get("DATA")):
        sys.stderr.write("skew is left out: set DATA to the folder of its data sets\n")
        return
    # The tiny form of `attacks` plays the other scenarios.
    yield from _measure(["dirichlet", "scanner", "vitals"] if TINY else list(SCENARIOS))
    yield from _sentiment.run()


PARTS: dict[str, Callable[[], Iterator[Row]]] = {
    "scenarios": partial(_measure, list(SCENARIOS)),
    "sentiment": _sentiment.run,
    **{name: partial(_measure, [name]) for name in SCENARIOS},
}
