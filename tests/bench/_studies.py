"""Two multi-centre studies of mortality, with the predictors as published. `DATA` is their folder."""

import csv
import gzip
import os
import random
import sys
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import collegium
from tests.bench._size import TINY
from tests.support import kind_data
from tests.support.kind_data import Rows

NO_REGION = "no-region"
_MIN_SITE_PATIENTS = 30
"""Smaller test hospitals are merged within their network, so that all their patients count."""


@dataclass(frozen=True)
class Study:
    """Rows with the predictors, `patient_id`, `died`, `site` and `network`."""

    training: Rows
    test: Rows

    def simulate(self, seed: int, out: Path, *, private: bool, **options: Any) -> collegium.Run:
        """Train the unedited draft, under default terms and hospital policies."""
        # This varies the batches, but not who is held out: a patient's identifier decides that.
        rows = random.Random(seed).sample(self.training, len(self.training))
        sample = [{name: value for name, value in row.items() if name != "network"} for row in rows]
        task = collegium.draft(
            sample, kind="tabular-classification", label="died", site_column="site", private=private
        )
        assert not private or task.spec.privacy.epsilon == 8
        rounds = 1 if TINY else None
        return collegium.simulate(
            task, rows, network_column="network", rounds=rounds, seed=seed, out=out, threads=1, **options
        )


def has_data(benchmark: str) -> bool:
    """Return whether the studies can be read, and say so if not."""
    if not (is_available := TINY or bool(os.environ.get("DATA"))):
        sys.stderr.write(f"{benchmark} is left out: set DATA to the folder of its data sets\n")
    return is_available


def read_stroke_trial() -> Study:
    """Train on death within 14 days at 12 hospitals in four countries, and test at all other hospitals."""
    if TINY:
        return _make_tiny_study()
    study = Study([], [])
    for row in _read_csv("stroke_trial"):
        own = _select(row, "RDELAY", "STYPE", row["patient_id"], died=row["ID14"] == "1")
        own["site"] = f"site-{row['HOSPNUM']}"
        if row["part"] == "development":
            study.training.append(own | {"network": row["COUNTRY"].lower()})
        else:
            # One country has more hospitals than a simulated network may.
            study.test.append(own | {"network": f"external-{int(row['HOSPNUM']) % 8}"})
    sizes = Counter(row["site"] for row in study.test)
    for own in study.test:
        if sizes[own["site"]] < _MIN_SITE_PATIENTS:
            own["site"] = f"{own['network']}-small"
    return study


def read_eicu() -> Study:
    """Train on death in hospital. The demo has a dozen stays per hospital, so each region acts as one."""
    study = Study([], [])
    for row in _read_csv("eicu_demo"):
        if status := row["hospitaldischargestatus"]:
            own = _select(row, "gender", "fio2", row["uniquepid"], died=status == "Expired")
            region = row["region"].lower() or NO_REGION
            part, site = (study.test, f"{region}-test") if row["part"] == "test" else (study.training, region)
            part.append(own | {"site": site, "network": region})
    return study


def _make_tiny_study() -> Study:
    study = Study(kind_data.make_table(500), kind_data.make_table(200, seed=1))
    for name, rows in (("site", study.training), ("test", study.test)):
        for at, row in enumerate(rows):
            row.update(died=row.pop("label"), site=f"{name}-{at % 4}", network=f"network-{at % 4}")
    return study


def _read_csv(name: str) -> list[dict[str, str]]:
    with gzip.open(Path(os.environ["DATA"], f"{name}.csv.gz"), "rt", newline="") as file:
        return list(csv.DictReader(file))


def _select(row: dict[str, str], first: str, last: str, patient: str, *, died: bool) -> dict[str, str]:
    names = list(row)
    predictors = {name: row[name] for name in names[names.index(first) : names.index(last) + 1]}
    return predictors | {"patient_id": patient, "died": "yes" if died else "no"}
