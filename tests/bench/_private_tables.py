"""Risk models from the private draft of a table, under default terms and hospital policies.

`DATA` is the folder of the data sets. The defaults were chosen on the patients that the training hospitals
hold back, and never on these test sets.
"""

import csv
import gzip
import os
import random
import sys
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean

import torch
from torchmetrics.functional.classification import binary_auroc

import collegium
from tests.bench._rows import Row, format_relaxed_rules
from tests.bench._scenarios import SEEDS
from tests.bench._size import TINY
from tests.support import kind_data
from tests.support.kind_data import Rows
from tier_local.run import RoundSummary


@dataclass(frozen=True)
class _Study:
    """Rows with the predictors, `patient_id` and `died`. Training rows also have `site` and `network`."""

    training: Rows
    test: Rows


@dataclass(frozen=True)
class _Result:
    auroc: float
    mean_risk: float
    observed_risk: float
    rounds: Sequence[RoundSummary]
    relaxed_rules: Sequence[str]


def run() -> Iterator[Row]:
    """Yield the rows of the stroke trial, without and with a poisoner, and then those of eICU."""
    if not (TINY or os.environ.get("DATA")):
        sys.stderr.write("privacy.tables is left out: set DATA to the folder of its data sets\n")
        return
    stroke = _make_tiny_study() if TINY else _read_stroke_trial()
    auroc, error, refused = _summarize([_play(stroke, seed) for seed in SEEDS])
    yield Row.at_least("privacy.stroke_auroc_eps8", auroc[0], "AUC", 0.78, auroc[1])
    yield Row.at_most("privacy.stroke_risk_error_eps8", error[0], "", 0.2, error[1])
    yield Row.without_target("privacy.stroke_honest_refused_eps8", refused[0], "", refused[1])

    poisoner = min(row["network"] for row in stroke.training)
    results = [_play(stroke, seed, poisoner) for seed in SEEDS]
    accepted = [each.proposals[poisoner] == "accepted" for result in results for each in result.rounds]
    how = (
        f"{sum(accepted)} of {len(accepted)} reversed updates, five times as long, from one of four networks"
    )
    yield Row.without_target("privacy.stroke_poison_accepted_eps8", fmean(accepted), "", how)
    auroc, error, _ = _summarize(results)
    yield Row.without_target("privacy.stroke_poisoned_auroc_eps8", auroc[0], "AUC", f"{auroc[1]}; {error[1]}")

    if not TINY:
        auroc, error, refused = _summarize([_play(_read_eicu(), seed) for seed in SEEDS])
        yield Row.without_target("privacy.eicu_auroc_eps8", auroc[0], "AUC", auroc[1])
        yield Row.without_target("privacy.eicu_risk_error_eps8", error[0], "", error[1])
        yield Row.without_target("privacy.eicu_honest_refused_eps8", refused[0], "", refused[1])


def _play(study: _Study, seed: int, poisoner: str | None = None) -> _Result:
    # A simulation holds out patients by their position.
    rows = random.Random(seed).sample(study.training, len(study.training))
    sample = [{name: value for name, value in row.items() if name != "network"} for row in rows]
    task = collegium.draft(sample, kind="tabular-classification", label="died", site_column="site")
    assert task.spec.privacy.epsilon == 8
    with tempfile.TemporaryDirectory() as folder:
        trained = collegium.simulate(
            task,
            rows,
            network_column="network",
            rounds=1 if TINY else None,
            seed=seed,
            malicious=[poisoner] if poisoner else (),
            out=Path(folder, "run"),
            threads=1,
        )
        risks = [each["probability_yes"] for each in trained.predict(study.test)]
    died = [int(row["died"] == "yes") for row in study.test]
    auroc = float(binary_auroc(torch.tensor(risks), torch.tensor(died)))
    return _Result(auroc, fmean(risks), fmean(died), trained.rounds, trained.relaxed_rules)


def _summarize(results: Sequence[_Result]) -> list[tuple[float, str]]:
    """Return the AUROC, the relative error of the mean risk and the share of refusals, with descriptions."""
    aurocs = ", ".join(f"{each.auroc:.3f}" for each in results)
    relaxed = format_relaxed_rules(results[0].relaxed_rules)
    risks = ", ".join(f"{each.mean_risk:.1%}" for each in results)
    rounds = [played for each in results for played in each.rounds]
    refused = [standing != "accepted" for played in rounds for standing in played.proposals.values()]
    final = sum(played.outcome == "final" for played in rounds)
    return [
        (fmean(each.auroc for each in results), f"seeds {list(SEEDS)}: {aurocs}{relaxed}"),
        (
            fmean(abs(each.mean_risk / each.observed_risk - 1) for each in results),
            f"mean risks {risks}; observed {results[0].observed_risk:.1%}",
        ),
        (
            fmean(refused),
            f"{sum(refused)} of {len(refused)} proposals; {final} of {len(rounds)} rounds final",
        ),
    ]


def _read_stroke_trial() -> _Study:
    """Train on death within 14 days at 12 hospitals in four countries, and test at all other hospitals."""
    study = _Study([], [])
    for row in _read_csv("stroke_trial"):
        own = _select(row, "RDELAY", "STYPE", row["patient_id"], died=row["ID14"] == "1")
        if row["part"] == "development":
            study.training.append(own | {"site": f"site-{row['HOSPNUM']}", "network": row["COUNTRY"].lower()})
        else:
            study.test.append(own)
    return study


def _read_eicu() -> _Study:
    """Train on death in hospital. The demo has a dozen stays per hospital, so each region acts as one."""
    study = _Study([], [])
    for published in _read_csv("eicu_demo"):
        row = {name: {"-1": "", "> 89": "90"}.get(value, value) for name, value in published.items()}
        if not (status := row["hospitaldischargestatus"]):
            continue
        own = _select(row, "gender", "fio2", row["uniquepid"], died=status == "Expired")
        if row["part"] == "test":
            study.test.append(own)
        elif region := row["region"].lower():
            study.training.append(own | {"site": region, "network": region})
    return study


def _make_tiny_study() -> _Study:
    rows = kind_data.make_table(500)
    for row in rows:
        row["died"] = row.pop("label")
    sites = [row | dict.fromkeys(("site", "network"), f"site-{at % 4}") for at, row in enumerate(rows)]
    return _Study(sites, rows)


def _read_csv(name: str) -> list[dict[str, str]]:
    with gzip.open(Path(os.environ["DATA"], f"{name}.csv.gz"), "rt", newline="") as file:
        return list(csv.DictReader(file))


def _select(row: dict[str, str], first: str, last: str, patient: str, *, died: bool) -> dict[str, str]:
    names = list(row)
    predictors = {name: row[name] for name in names[names.index(first) : names.index(last) + 1]}
    return predictors | {"patient_id": patient, "died": "yes" if died else "no"}
