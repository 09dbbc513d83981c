"""Compares the unedited draft of a survival model with a Cox model of the pooled data.

`DATA` is the folder of the stroke trial. Its 12 development hospitals train in four networks, under default
terms and hospital policies. The defaults were chosen by cross-validation among their patients.
"""

import os
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from statistics import fmean

import pandas as pd
from lifelines import CoxPHFitter
from lifelines.utils import concordance_index

import collegium
from tests.bench._rows import Row, format_relaxed_rules
from tests.bench._scenarios import SEEDS
from tests.bench._size import TINY
from tests.support.kind_data import make_follow_up

_COX_PENALTY = 0.1
"""Of 0.01 and 0.1, the better ridge penalty in that cross-validation."""


def run() -> Iterator[Row]:
    """Yield the gap in the C-index, without noise and at ε = 8."""
    if not (TINY or os.environ.get("DATA")):
        sys.stderr.write("clinical is left out: set DATA to the folder of its data sets\n")
        return
    table = _make_tiny_study() if TINY else _read_stroke_trial()
    is_test = table.pop("is_test")
    training, test = table[~is_test], table[is_test]
    columns = pd.get_dummies(table.drop(columns=["patient_id", "site", "network"]), dtype=float)
    cox = CoxPHFitter(penalizer=_COX_PENALTY).fit(columns[~is_test], "duration", "event")
    pooled = float(cox.score(columns[is_test], "concordance_index"))

    def compare(*, private: bool) -> tuple[float, str]:
        values, relaxed = zip(*(_play(training, test, seed, private=private) for seed in SEEDS), strict=True)
        found = ", ".join(f"{each:.3f}" for each in values)
        return pooled - fmean(values), f"pooled Cox {pooled:.3f}; seeds {list(SEEDS)}: {found}{relaxed[0]}"

    gap, how = compare(private=False)
    yield Row.at_most("clinical.cindex_gap", gap, "", 0.01, how)
    gap, how = compare(private=True)
    yield Row.without_target("clinical.cindex_gap_eps8", gap, "", how)


def _play(training: pd.DataFrame, test: pd.DataFrame, seed: int, *, private: bool) -> tuple[float, str]:
    """Return the C-index over the test patients' whole follow-up, and the rules that the run relaxed."""
    # A simulation holds out patients by their position.
    rows = training.sample(frac=1, random_state=seed)
    sample = rows.drop(columns="network")
    task = collegium.draft(sample, kind="tabular-survival", site_column="site", private=private)
    with tempfile.TemporaryDirectory() as folder:
        rounds, out = 1 if TINY else None, Path(folder, "run")
        trained = collegium.simulate(
            task, rows, network_column="network", rounds=rounds, seed=seed, out=out, threads=1
        )
        survival = [1 - each["prediction"] for each in trained.predict(test)]
    return concordance_index(test.duration, survival, test.event), format_relaxed_rules(trained.relaxed_rules)


def _read_stroke_trial() -> pd.DataFrame:
    published = pd.read_csv(Path(os.environ["DATA"], "stroke_trial.csv.gz")).dropna(subset="TD")
    return published.loc[:, "RDELAY":"STYPE"].assign(
        patient_id=published.patient_id,
        duration=published.TD,
        event=published.DIED,
        site="site-" + published.HOSPNUM.astype(str),
        network=published.COUNTRY.str.lower(),
        is_test=published.part == "external",
    )


def _make_tiny_study() -> pd.DataFrame:
    table = pd.DataFrame(make_follow_up(600))
    sites = [f"site-{at % 4}" for at in table.index]
    return table.assign(site=sites, network=sites, is_test=table.index >= 500)
