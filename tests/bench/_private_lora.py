"""`privacy.lora`: private drafts for SmolLM2-135M against plain ones, in three networks of three hospitals.

The plain task adapts the top two blocks: with all thirty, one run takes hours on a CPU. `TASKS` selects some
of the tasks.
"""

import os
import random
import sys
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean

import collegium
from deploy.demo import icd10
from tests.bench._datasets import read_rows
from tests.bench._quick import map_on_cores
from tests.bench._rows import Row, format_relaxed_rules
from tests.bench._scenarios import SEEDS
from tests.bench._shortcuts import keep_activations
from tests.bench._size import TINY
from tests.bench._tasks import PROFILE, add_model, make_scratch_folder
from tests.support.kind_data import Rows
from tier_local.learning.evaluation.results import FEDERATED

_NETWORKS, _HOSPITALS = (2, 2) if TINY else (3, 3)
_PATIENTS, _TEST_PATIENTS = (30, 20) if TINY else (400, 500)
_TRAINING = _NETWORKS * _HOSPITALS * _PATIENTS
_RARE_LABEL, _RARE_SHARE = "negative", 0.15 if TINY else 0.05
_SKEW = 0.7
_CLASSIFIERS = ("sentiment", "icd10")
_TASKS = os.environ["TASKS"].split(",") if os.environ.get("TASKS") else list(_CLASSIFIERS)


@dataclass(frozen=True)
class _Result:
    """A run's accuracy, or its mean probability ÷ observed."""

    value: float
    cpu_s: float
    relaxed_rules: tuple[str, ...]
    refused_share: float


def run() -> Iterator[Row]:
    """Yield the rows for shared noise, each with the figure for noise at every hospital."""
    results = {
        key: each
        for found in map_on_cores(_measure, [(name,) for name in _TASKS])
        for key, each in found.items()
    }
    relaxed = format_relaxed_rules(rule for each in results.values() for rule in each.relaxed_rules)

    def compare(*names: str) -> tuple[float, str]:
        values = {name: [results[name, how].value for how in ("shared", "own", "plain")] for name in names}
        shared, own = (min(each[at] / (each[2] or 1) for each in values.values()) for at in (0, 1))
        listed = ", ".join(f"{name} {' '.join(f'{x:.3f}' for x in each)}" for name, each in values.items())
        return shared, f"{own:.3f} with noise at every hospital; shared, own, none: {listed}{relaxed}"

    ratio, how = compare(*_TASKS)
    yield Row.at_least("privacy.lora_accuracy_vs_plain", ratio, "x", 0.9, how)
    costs = {name: results[name, "shared"].cpu_s / results[name, "plain"].cpu_s for name in _TASKS}
    how = ", ".join(
        f"{name} {each:.2f} of {results[name, 'plain'].cpu_s:.0f} s" for name, each in costs.items()
    )
    yield Row.at_most("privacy.lora_cost_vs_plain", max(costs.values()), "x", 3, how)
    if "icd10" in _TASKS:
        unlike = results["unlike", "shared"]
        how = f"{_SKEW:.0%} of the patients by label; accuracy {unlike.value:.3f}"
        yield Row.at_most("privacy.lora_honest_refused_share", unlike.refused_share, "", 0.05, how)
    if "sentiment" in _TASKS:
        shared, own = (results["rare", how].value for how in ("shared", "own"))
        how = f"the ratio is {shared:.2f}, and {own:.2f} with noise at every hospital"
        yield Row.at_most("privacy.lora_rare_label_error", abs(shared - 1), "", 0.25, how)


def _measure(name: str) -> Mapping[tuple[str, str], _Result]:
    """The later runs reuse the frozen blocks' activations, so only the first two have true costs."""
    rows = {"icd10": _read_icd10, "sentiment": _read_sentiment}[name]()
    random.Random(SEEDS[0]).shuffle(rows)
    runs = [(name, how, rows) for how in ("shared", "plain", "own")]
    if name == "sentiment":
        runs += [("rare", how, _make_rare(rows)) for how in ("shared", "own")]
    else:
        runs.append(("unlike", "shared", _make_unlike(rows)))
    with keep_activations(make_scratch_folder() / "activations.sqlite", name):
        return {(task, how): _simulate(task, how, own) for task, how, own in runs}


def _simulate(name: str, noise: str, rows: Rows) -> _Result:
    train, test = rows[:_TRAINING], rows[_TRAINING:][: (3 if name == "rare" else 1) * _TEST_PATIENTS]
    train = [
        row | {"patient_id": at, "hospital": at // _PATIENTS, "network": at // _PATIENTS // _HOSPITALS}
        for at, row in enumerate(train)
    ]
    start_s = time.process_time()
    task = collegium.draft(
        train,
        str(collegium.Task.load(PROFILE.draft).spec.base_model.source),
        **({"private": False, "blocks": 1 if TINY else 2} if noise == "plain" else {"private": True}),
        rounds=1 if TINY else 5,
        site_column="hospital",
        model_cache=add_model(),
        warn=lambda _: None,
    )
    policy = {"min_group_records": 1} if TINY else {}
    trained = collegium.simulate(
        task,
        train,
        site_column="hospital",
        network_column="network",
        seed=SEEDS[0],
        validate=False,
        policy=policy | ({"peers": {}} if noise == "own" else {}),
        out=make_scratch_folder() / "run",
    )
    cpu_s = time.process_time() - start_s
    if name == "rare":
        predicted = fmean(each[f"probability_{_RARE_LABEL}"] for each in trained.predict(test))
        value = predicted / fmean(row["label"] == _RARE_LABEL for row in test)
    else:
        models = trained.evaluate(test, num_generated=0, intervals=False).models
        value = models[FEDERATED]["accuracy"].value
    sys.stderr.write(f"{name}, {noise} noise: {value:.3f} after {cpu_s:.0f} CPU-seconds\n")
    refused = fmean(each != "accepted" for played in trained.rounds for each in played.proposals.values())
    return _Result(value, cpu_s, tuple(trained.relaxed_rules), refused)


def _make_unlike(rows: Rows) -> Rows:
    """Order the training rows so that most patients are in the network that their label decides."""
    draw = random.Random(0)

    def choose_network(row: Mapping[str, str]) -> float:
        return (ord(row["label"]) if draw.random() < _SKEW else draw.randrange(_NETWORKS)) % _NETWORKS

    return sorted(rows[:_TRAINING], key=choose_network) + rows[_TRAINING:]


def _make_rare(rows: Rows) -> Rows:
    """Thin out one label, evenly over the rows."""
    kept, counts = [], Counter[bool]()
    for row in rows:
        is_rare = row["label"] == _RARE_LABEL
        if not is_rare or counts[True] < _RARE_SHARE * counts.total():
            kept.append(row)
            counts[is_rare] += 1
    return kept


def _read_icd10() -> Rows:
    if TINY:
        return _generate("AB")
    pools = (random.Random(0).sample(each, len(each)) for each in icd10.list_codes().values())
    return [
        {"text": code.text, "label": code.label} for pool in pools for code in pool[: icd10.CODES_PER_LETTER]
    ]


def _read_sentiment() -> Rows:
    rows = read_rows("financial_sentiment", _generate(("positive",) * 3 + (_RARE_LABEL,)))
    return list({row["text"]: {"text": row["text"], "label": row["label"]} for row in rows}.values())


def _generate(labels: Sequence[str]) -> Rows:
    return [{"text": f"{at}", "label": labels[at % len(labels)]} for at in range(900)]
