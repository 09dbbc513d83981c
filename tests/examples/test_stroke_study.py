"""Runs the stroke study through both real tiers, on synthetic patients in the publisher's format."""

import runpy
import subprocess
import sys
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import collegium
from tests.support.paths import REPOSITORY

SCRIPT = REPOSITORY / "examples/stroke-study/study.py"
SIZES = {("UK", 1): 400, ("ITAL", 2): 400, ("SWIT", 3): 400, ("UK", 4): 300}


def write_trial(file: Path) -> None:
    random = np.random.default_rng(0)
    trial = pd.DataFrame(
        [site for site, size in SIZES.items() for _ in range(size)], columns=["COUNTRY", "HOSPNUM"]
    )
    for name, column in runpy.run_path(str(SCRIPT))["PREDICTORS"].items():
        trial[name] = random.choice(
            column.get("categories") or range(*column["constraints"].values()), len(trial)
        )
    trial["ID14"] = random.binomial(1, 1 / (1 + np.exp((95 - trial.AGE) / 15)))
    trial.assign(DSIDEX="céphalée, légère").to_csv(file, index=False, encoding="latin-1")


@pytest.mark.timeout(1800)
@pytest.mark.usefixtures("no_memory_limit")
def test_from_the_file_to_the_report(tmp_path: Path) -> None:
    write_trial(file := tmp_path / "IST_corrected.csv")
    options = ["--hospitals=1", "--rounds=1", "--out", out := tmp_path / "run"]
    subprocess.run([sys.executable, SCRIPT, file, *options], cwd=REPOSITORY, check=True)

    validation = collegium.Run.load(out).validation
    assert (validation.sites, validation.external_sites, validation.absent_sites) == (4, 1, {})
    assert validation.networks["external"].hospitals["rest-of-uk"].patients == 300
    assert validation.overall.metrics["auroc"].low > 0.6
    assert validation.subgroups.keys() == {"AGE", "SEX", "RCONSC"}
    report = (out / "study-report.html").read_text()
    for text in (validation.model_digest, "1,500 included", "mmHg", "ODC-By", "from 4 hospitals"):
        assert text in report
