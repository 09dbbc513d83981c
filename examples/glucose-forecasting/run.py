"""Glucose forecasting among five networks, after MCGP (arXiv:2410.17933)."""

import math
import random
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pandas as pd

import collegium
from collegium import InvalidInputError
from examples.common.datasets import Row, read_rows, split
from examples.common.experiment import Comparison, Options, Result, run_experiment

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
    # The small form keeps all steps of its round: at this learning rate, a few steps can raise the loss.
    task = collegium.Task.load(HERE / "task.toml", options.model_cache)
    networks = 4 if options.small else 5
    # A hospital holds out about one patient, too few for the default groups of five.
    simulate = partial(
        options.simulate, task, train, networks=networks, hospitals=2, policy={"min_group_records": 1}
    )
    honest, attacker = simulate(), f"network-{networks}"
    attacked = simulate(baselines=False, malicious=[attacker], deployed=True, out=options.out / "deployed")
    evaluation = honest.evaluate(test, compare={"real tiers, one malicious": attacked.adapters["federated"]})
    yield Comparison("RMSE in mg/dL", evaluation, "rmse")
    yield Comparison("Mean absolute relative difference", evaluation, "mard")
    accepted = Counter(
        name
        for each in attacked.rounds
        for name, standing in each.proposals.items()
        if standing == "accepted"
    )
    yield {
        "Rounds": len(attacked.rounds),
        "Accepted proposals of the malicious network": accepted[attacker],
        "Accepted proposals of the honest networks": accepted.total() - accepted[attacker],
    }


if __name__ == "__main__":
    run_experiment(HERE.name, run, needs_data=False)
