"""Glucose forecasting among five networks, after MCGP (arXiv:2410.17933)."""

import math
import random
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pandas as pd

from deploy.experiments import (
    Experiment,
    Options,
    Result,
    Row,
    partition_iid,
    read_rows,
    run_experiment,
    split,
)
from deploy.experiments.deployed import train_deployed
from tier_local.errors import InvalidInputError

HERE = Path(__file__).resolve().parent
STEP_MINUTES = 15


def read_shanghai(path: Path) -> list[Row]:
    """Read the publisher's folder of workbooks, or a file with the columns `subject` and `mg_dl` (a list)."""
    if path.is_file():
        return read_rows(path, lambda row: {"group": row["subject"], "mg_dl": row["mg_dl"]})
    # A workbook is named PATIENT_PERIOD_DATE. Its first columns are the time and the reading.
    if not (files := sorted(path.rglob("[0-9]*_*_*.xls*"))):
        raise InvalidInputError(f"{path} has no workbook such as Shanghai_T1DM/1001_0_20210730.xlsx")
    rows: list[Row] = []
    for file in files:
        sheet = pd.read_excel(file, usecols=[0, 1], index_col=0, parse_dates=True)
        readings = sheet.iloc[:, 0].resample(f"{STEP_MINUTES}min", origin="start").mean()
        values = [None if math.isnan(each) else each for each in readings]
        rows.append({"group": file.name.split("_")[0], "mg_dl": values})
    return rows


def simulate_patient(number: int, days: int) -> Row:
    """Simulate a sensor's readings with meals, after the minimal model of Bergman et al. (1979)."""
    generator = random.Random(number)
    basal, absorption_minutes = generator.uniform(90, 170), generator.uniform(25, 70)
    sensitivity = generator.uniform(0.3e-6, 3e-6)
    meals = {
        round(generator.gauss(60 * (24 * day + hour), 45)) for day in range(days) for hour in (7, 12, 19)
    }
    glucose, stomach, gut, insulin_action, readings = basal, 0.0, 0.0, 0.0, []
    for minute in range(days * 24 * 60):
        stomach += (generator.uniform(100, 350) if minute in meals else 0) - stomach / absorption_minutes
        gut += (stomach - gut) / absorption_minutes
        insulin_action += sensitivity * max(0, glucose - basal) - 0.02 * insulin_action
        glucose += gut / absorption_minutes - 0.01 * (glucose - basal) - insulin_action * glucose
        if minute % STEP_MINUTES == 0:
            readings.append(round(generator.gauss(glucose, 2), 1))
    return {"group": number, "mg_dl": readings}


def run(options: Options) -> Iterator[Result]:
    """Forecast glucose 30 minutes ahead for unseen patients. Without --data, the patients are simulated."""
    rows = read_shanghai(options.data) if options.data else [simulate_patient(n, days=2) for n in range(100)]
    train, test = split(rows, 0.2)
    networks = partition_iid(train, 4 if options.small else 5)
    # The small form keeps all steps of its round: at this learning rate, a few steps can raise the loss.
    experiment = Experiment(HERE / "task.toml", networks, replace(options, small=False), sites=2)
    experiment.train_baselines()
    experiment.train_federated()
    *honest, malicious = networks
    deployed = train_deployed(experiment, malicious)
    experiment.models["federated, real tiers, one malicious"] = deployed.adapter
    yield experiment.compare("RMSE in mg/dL", test, "rmse")
    yield experiment.compare("Mean absolute relative difference", test, "mard")
    yield {
        "Rounds": experiment.terms.rounds,
        "Accepted proposals of the malicious network": deployed.accepted[malicious],
        "Accepted proposals of the honest networks": sum(deployed.accepted[name] for name in honest),
    }


if __name__ == "__main__":
    run_experiment(HERE.name, run, needs_data=False)
