"""Measures unedited private drafts from a few invented rows, in which every label is equally frequent.

Hospitals have default policies and synthetic patients. The language model is a small random one, whose texts
say nothing about the label, so it shows the model's mean risk and no more.
"""

import math
import random
import sys
from collections.abc import Iterator
from contextlib import closing
from functools import cache
from statistics import fmean

import numpy as np
import torch

import collegium
from contracts.protocol.settlement import Standing
from deploy.consortium.consortium import Consortium
from deploy.consortium.in_process import InProcessConsortium
from deploy.consortium.layout import RunLayout
from deploy.consortium.partition import Partitioner, write_partition
from deploy.demo import random_llama
from tests.bench._aimed import Poisoner, RowModel, raise_loss
from tests.bench._rows import Row
from tests.bench._scenarios import SEEDS
from tests.bench._size import TINY
from tests.bench._tasks import make_scratch_folder
from tests.support.kind_data import Rows

_SIZE, _ROUNDS = (150, {"rounds": 1}) if TINY else (1500, {})
"""The patients of a network, and any change to the draft's rounds."""
_DIAGNOSES, _FEATURES, _SKEW = 8, 12, 0.7
_WORDS = ["cough", "fever", "pain", "rash", "tired", "dizzy", "thirst", "chills"]
_HOW = f"seeds {list(SEEDS)}"


def _make_stays(count: int, seed: int, prevalence: float) -> Rows:
    rng = np.random.default_rng(seed)
    return [
        {
            "patient_id": f"S{seed}-{at}",
            "age": round(rng.normal(64 + 9 * died, 14)),
            "lactate": round(rng.lognormal(0.3 + 0.3 * died, 0.45), 1),
            "label": "yes" if died else "no",
        }
        for at, died in enumerate(rng.permutation(count) < prevalence * count)
    ]


def _make_notes(count: int, seed: int, prevalence: float) -> Rows:
    rng = random.Random(seed)
    return [
        {
            "patient_id": row["patient_id"],
            "text": " ".join(rng.choices(_WORDS, k=3)),
            "label": row["label"][0],
        }
        for row in _make_stays(count, seed, prevalence)
    ]


def _make_codes(count: int, seed: int, prevalence: float) -> Rows:
    """Return notes with a third label, which a fever tends to bring."""
    rng, rows = random.Random(seed), _make_notes(count, seed, prevalence)
    for row in rows:
        if row["label"] == "n" and rng.random() < (0.9 if "fever" in row["text"] else 0.2):
            row["label"] = "f"
    return rows


def _make_scans(count: int, seed: int, prevalence: float) -> Rows:
    """Return images of 8 by 8 pixels, whose upper half tends to be brighter in an event."""
    rng, rows = np.random.default_rng(seed), _make_stays(count, seed, prevalence)
    means = 100 + np.outer([row["age"] - 64 for row in rows], np.arange(64) < 32)
    images = rng.normal(means, 20).clip(0, 255).astype(np.uint8)
    return [
        {"patient_id": row["patient_id"], "pixels": image.tobytes().hex(), "label": row["label"]}
        for row, image in zip(rows, images, strict=True)
    ]


def _make_diagnoses(count: int, seed: int) -> Rows:
    """Return patients with equally frequent diagnoses, each of which shifts the laboratory's values."""
    means, rng = np.random.default_rng(0).normal(0, 0.6, (_DIAGNOSES, _FEATURES)), np.random.default_rng(seed)
    return [
        {
            f"test_{name}": round(100 + 10 * rng.normal(mean), 1)
            for name, mean in zip("abcdefghijkl", means[label], strict=True)
        }
        | {"patient_id": f"D{seed}-{at}", "label": f"diagnosis {'ABCDEFGH'[label]}"}
        for at, label in enumerate(np.arange(count) % _DIAGNOSES)
    ]


@cache
def _draft(name: str, *, votes: bool = True) -> collegium.Task:
    folder = make_scratch_folder()
    options = {"invented": True, "model_cache": folder / "cache", "warn": lambda _: None, **_ROUNDS}
    if name in ("notes", "codes"):
        random_llama.write(folder / "base")
        rows = _make_notes(16, 100, 0.5) if name == "notes" else _make_codes(16, 100, 1 / 3)
        return collegium.draft(rows, folder / "base", **options)
    if name == "scans":
        return collegium.draft(_make_scans(16, 100, 0.5), kind="image-classification", **options)
    rows = _make_stays(16, 100, 0.5) if name == "stays" else _make_diagnoses(16, 100)
    task = collegium.draft(rows, kind="tabular-classification", **options)
    return task if votes else task.update(privacy={"max_votes": 0})


def _simulate(name: str, rows: Rows, seed: int, **options: object) -> collegium.Run:
    return collegium.simulate(
        _draft(name), rows, seed=seed, validate=False, out=make_scratch_folder() / "run", **options
    )


def _measure_risks() -> Iterator[Row]:
    ratios = {}
    for name, make, event in (("stays", _make_stays, "yes"), ("notes", _make_notes, "y")):
        runs = (_simulate(name, make(2 * _SIZE, seed, 0.05), seed, networks=2) for seed in SEEDS)
        test = make(_SIZE, 101, 0.05)
        ratios[name] = [
            fmean(row[f"probability_{event}"] for row in run.predict(test)) / 0.05 for run in runs
        ]
    error = max(fmean(abs(each - 1) for each in own) for own in ratios.values())
    found = "; ".join(f"{name} {', '.join(f'{each:.2f}' for each in own)}" for name, own in ratios.items())
    yield Row.at_most("defaults.risk_ratio_error", error, "", 0.2, f"5% events; ratios of {found}; {_HOW}")


def _measure_unlike_risks() -> Iterator[Row]:
    """Give a small hospital five to ten times the risk of a large one, in another network or in the same."""
    small, large, ratios = _SIZE // 2, 5 * _SIZE, {}
    for cause, sicker, offset in (("case mix", 2, 0), ("site", 0, 2)):
        rows = _make_risks("small", small, sicker, offset) + _make_risks("large", large, 0, 0)
        ratios[f"{cause} between networks"] = _compare_risks("stays", rows, "yes")
        rows = [
            row | {"site": f"{row['site']}-{at % 2}", "network": f"n{at % 2}"} for at, row in enumerate(rows)
        ]
        ratios[f"{cause} within networks"] = _compare_risks("stays", rows, "yes", network_column="network")
    others = ("notes", _make_notes, "y"), ("codes", _make_codes, "y"), ("scans", _make_scans, "yes")
    for name, make, event in others:
        rows = [row | {"site": "small"} for row in make(small, 0, 0.2)]
        rows += [row | {"site": "large"} for row in make(large, 1, 0.02)]
        ratios[name] = _compare_risks(name, rows, event)
    how = ", ".join(f"{cause} {each:.2f}" for cause, each in ratios.items())
    error = max(abs(each - 1) for each in ratios.values())
    yield Row.at_most("defaults.unlike_risk_ratio_error", error, "", 0.2, f"ratios of {how}; one seed")


def _compare_risks(name: str, rows: Rows, event: str, **options: object) -> float:
    # The notes say nothing about the event, which would pause the task.
    run = _simulate(name, rows, SEEDS[0], site_column="site", pause=False, **options)
    risk = fmean(row[f"probability_{event}"] for row in run.predict(rows))
    return risk / fmean(row["label"] == event for row in rows)


def _make_risks(site: str, count: int, sicker: float, offset: float) -> Rows:
    rng = np.random.default_rng(count)
    return [
        {
            "patient_id": f"{site}-{at}",
            "site": site,
            "age": round(55 + 10 * severity),
            "lactate": round(rng.lognormal(0.3, 0.45), 1),
            "label": "yes" if rng.logistic(severity + offset) > 4 else "no",
        }
        for at, severity in enumerate(rng.normal(sicker, 1, count))
    ]


def _measure_swapped() -> Iterator[Row]:
    noticed = {}
    for prevalence in (0.1, 0.2, 0.5):
        for seed in SEEDS:
            rows = [
                row | {"site": "ab"[at % 2]}
                for at, row in enumerate(_make_stays(2 * _SIZE, seed, prevalence))
            ]
            for row in rows[1::2]:
                row["label"] = "no" if row["label"] == "yes" else "yes"
            run = _simulate("stays", rows, seed, site_column="site")
            noticed[prevalence, seed] = run.alert.round if run.alert else len(run.rounds) + 1
    how = f"the round after which the task pauses, by prevalence and seed: {noticed}"
    yield Row.at_most("defaults.swapped_labels_noticed_by_round", max(noticed.values()), "", 2, how)


def _play(seed: int, *, votes: bool = True, poison: str | None = None) -> tuple[float, list[bool]]:
    """Play four unlike networks. Return the test accuracy, and whether each honest proposal was refused."""
    task, rows = (
        _draft("diagnoses", votes=votes).update(training={"seed": seed}),
        _make_diagnoses(4 * _SIZE, seed),
    )
    checked, layout = task.check(rows), RunLayout(make_scratch_folder())
    partition = Partitioner(networks=4, skew=_SKEW, seed=seed).assign(
        checked.strata, checked.patients, (), ()
    )
    folders = write_partition(checked, partition, layout.data, isolates_patients=True)
    consortium = Consortium.create(task.build(layout.task), folders, layout, task.model_cache)
    torch.manual_seed(seed)
    with closing(InProcessConsortium(consortium)) as running:
        poisoner = min(running.backends) if poison else None
        if poisoner:
            # It has other patients of the same population, on which it can foresee the votes.
            known = RowModel(task, _make_diagnoses(_SIZE, 102))
            tolerance_nats = task.terms.tolerance_micronats / 1e6 if poison == "careful" else math.inf
            running.backends[poisoner] = Poisoner(
                running.backends[poisoner], raise_loss, known, known, tolerance_nats, 1
            )
        rounds = list(running.play(pause=False))
    test = RowModel(task, _make_diagnoses(4 * _SIZE, 101))
    logits = test({name: torch.tensor(each) for name, each in rounds[-1].model.adapter.items()})
    accuracy = float((logits.argmax(dim=1) == test.labels).float().mean())
    refused = [
        (name, standing is not Standing.ACCEPTED)
        for each in rounds
        for name, standing in each.standings.items()
    ]
    sys.stderr.write(
        f"seed {seed}, {votes=}, {poison=}: {accuracy:.3f}, refused {[n for n, is_so in refused if is_so]}\n"
    )
    return accuracy, [is_refused for name, is_refused in refused if name != poisoner]


def _measure_votes() -> Iterator[Row]:
    honest = [_play(seed) for seed in SEEDS]
    accuracy, refused = fmean(each for each, _ in honest), [each for _, own in honest for each in own]
    how = f"{_SKEW:.0%} of the patients by label; accuracy {accuracy:.3f}, trivial {1 / _DIAGNOSES}"
    yield Row.at_most("defaults.honest_refused_share", fmean(refused), "", 0.05, f"{how}; {_HOW}")
    without = fmean(_play(seed, votes=False)[0] for seed in SEEDS)
    yield Row.at_most(
        "defaults.accuracy_cost_of_votes", without - accuracy, "", 0.01, f"without votes {without:.3f}"
    )
    attacks = {each: fmean(_play(seed, poison=each)[0] for seed in SEEDS) for each in ("bold", "careful")}
    how = ", ".join(f"{name} poisoner {each:.3f}" for name, each in attacks.items())
    yield Row.at_most("defaults.aimed_accuracy_lost", accuracy - min(attacks.values()), "", 0.03, how)


PARTS = {
    "risks": _measure_risks,
    "unlike": _measure_unlike_risks,
    "swapped": _measure_swapped,
    "votes": _measure_votes,
}


def run() -> Iterator[Row]:
    """Yield the rows of all parts."""
    for part in PARTS.values():
        yield from part()
