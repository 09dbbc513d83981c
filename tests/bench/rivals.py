"""Compares Collegium with flat FedAvg in Flower and in NVFlare, on the demo's task with the demo's settings.

All three train with the same `Learner`, data, initial adapter and number of steps. `SEEDS` sets the number of
seeds (default: 3). Times and bytes are those of seed 1, and are never taken from an earlier run.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from statistics import fmean

from contracts.adapter.manifest import Tensors
from tests.bench._engines import EngineRun, run_demo, run_engine
from tests.bench._methods import train_federated, train_flat
from tests.bench._rows import Row
from tests.bench._runs import SEEDS, evaluate, format_losses, mean_loss, measure, tune_learning_rate
from tests.bench._tasks import PROFILE, Task, build_demo_task

_AFTER_THE_ROUNDS = ("verify", "export", "test_set", "validation")
_flower_runs: dict[str, EngineRun] = {}


def run() -> Iterator[Row]:
    """Yield the rows of all parts."""
    for part in PARTS.values():
        yield from part()


def train_in_flower(task: Task) -> Tensors:
    """Train in Flower's simulation engine, unless this process has already timed that run."""
    return (_flower_runs.get(task.spec.digest) or run_engine("flower", task)).adapter


def _tuned_for_rivals(task: Task) -> Task:
    return task.with_training(learning_rate=tune_learning_rate(train_flat, build_demo_task(1)))


def _wall() -> Iterator[Row]:
    task = _tuned_for_rivals(build_demo_task(1))
    report = run_demo()
    flower = _flower_runs[task.spec.digest] = run_engine("flower", task)
    nvflare = run_engine("nvflare", task)
    results = {"flower": measure(train_in_flower, task), "nvflare": evaluate(task, nvflare.adapter)}
    ours_s = report.seconds_total - sum(report.seconds.get(step, 0) for step in _AFTER_THE_ROUNDS)
    how = (
        "the demo from an empty folder to the end of its last round, with preparation, all daemons, voting, "
        f"chain and background test evaluations; the rounds took {report.seconds['rounds']:.0f} s, and the "
        f"whole demo {report.seconds_total:.0f} s"
    )
    yield Row.without_target("rivals.wall_s.collegium", ours_s, "s", how)
    for name, rival, target in (("flower", flower, 1.6), ("nvflare", nvflare, 1.2)):
        how = (
            "from the start of its process to the end, on prepared data and without evaluation; test loss "
            f"{results[name].test_nats:.3f}, without an engine "
            f"{measure(train_flat, task).test_nats:.3f}"
        )
        yield Row.without_target(f"rivals.wall_s.{name}", rival.wall_s, "s", how)
        how = f"{ours_s:.0f} s against {rival.wall_s:.0f} s, one after the other"
        yield Row.at_most(f"rivals.wall_vs_{name}", ours_s / rival.wall_s, "×", target, how)
    ours_bytes = [each.bytes["to_nodes"] + each.bytes["from_nodes"] for each in report.rounds]
    # The tiny form has only one round.
    ours_mb, flower_mb = (fmean(rounds[1:] or rounds) / 1e6 for rounds in (ours_bytes, flower.round_bytes))
    how = "model data per round to and from the hub or server, from round 2 on; not traffic inside networks"
    yield Row.without_target("rivals.outer_mb.collegium", ours_mb, "MB", how)
    yield Row.without_target("rivals.outer_mb.flower", flower_mb, "MB", how)
    yield Row.at_most("rivals.outer_bytes_vs_flower", ours_mb / flower_mb, "×", 1 / 30, how)


def _loss() -> Iterator[Row]:
    tasks = [build_demo_task(seed) for seed in SEEDS]
    ours = [measure(train_federated, task) for task in tasks]
    synced = [
        measure(train_federated, task.with_training(gradient_averaging=True, inner_rounds=1))
        for task in tasks
    ]
    flower = [measure(train_in_flower, _tuned_for_rivals(task)) for task in tasks]
    for name, results in (("collegium", ours), ("synced", synced), ("flower", flower)):
        accuracy = fmean(each.test_accuracy for each in results)
        how = f"{format_losses(**{name: results})}; accuracy {accuracy:.3f}"
        yield Row.without_target(f"rivals.loss_nats.{name}", mean_loss(results), "nats", how)
    rate = _tuned_for_rivals(tasks[0]).spec.training.learning_rate
    for name, results, target in (("loss", ours, -0.05), ("synced_loss", synced, -0.2)):
        how = f"{format_losses(collegium=results, flower=flower)}; Flower's tuned learning rate {rate:g}"
        yield Row.at_most(
            f"rivals.{name}_vs_flower_nats", mean_loss(results) - mean_loss(flower), "nats", target, how
        )


def _poison() -> Iterator[Row]:
    # Every network trains, so that the poisoner attacks in every round and displaces nobody.
    terms = {**PROFILE.terms, **dict.fromkeys(("proposers", "voters"), len(PROFILE.networks))}
    tasks = [replace(build_demo_task(seed), term_overrides=terms) for seed in SEEDS]
    cost_nats, how = _measure_poison(train_federated, tasks)
    yield Row.at_most("rivals.poison_cost_nats", cost_nats, "nats", 0.05, how)
    cost_nats, how = _measure_poison(train_flat, [_tuned_for_rivals(task) for task in tasks])
    how += "; the weighted mean that both rivals compute, without their engines"
    yield Row.without_target("rivals.poison_cost_nats.fedavg", cost_nats, "nats", how)


def _measure_poison(method: Callable[[Task], Tensors], tasks: list[Task]) -> tuple[float, str]:
    poisoned = [measure(method, replace(task, poisoner=PROFILE.networks[-1])) for task in tasks]
    absent = [measure(method, replace(task, absent=PROFILE.networks[-1])) for task in tasks]
    return mean_loss(poisoned) - mean_loss(absent), format_losses(poisoned=poisoned, absent=absent)


PARTS = {"wall": _wall, "loss": _loss, "poison": _poison}
