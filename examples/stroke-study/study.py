"""Takes the International Stroke Trial from its file to a study report, through both real tiers."""

import argparse
from pathlib import Path
from typing import Any

import pandas as pd

import collegium

PURPOSE = (
    "Predicts death within 14 days of an acute stroke. Contains information from the International Stroke "
    "Trial database, version 2 (Sandercock, Niewada and Członkowska 2011, University of Edinburgh, "
    "doi:10.7488/ds/104), which is made available under the ODC Attribution License (ODC-By)."
)
TRAINING_NETWORKS = {"UK": "uk", "ITAL": "italy", "SWIT": "switzerland", "POLA": "poland"}
VALIDATING_SITES = {"UK": "rest-of-uk", "ITAL": "rest-of-italy", "NETH": "netherlands"}
EXTERNAL = "external"
DEFICITS = (
    *("Face deficit", "Arm or hand deficit", "Leg or foot deficit", "Dysphasia", "Hemianopia"),
    *("Visuospatial disorder", "Brainstem or cerebellar signs", "Other deficit"),
)


def describe_number(description: str, unit: str, minimum: int, maximum: int) -> dict[str, Any]:
    """Return a numeric column's entry in the data dictionary."""
    return {"description": description, "unit": unit, "constraints": {"minimum": minimum, "maximum": maximum}}


def describe_codes(description: str, categories: str) -> dict[str, Any]:
    """Return a categorical column's entry. It lists even the values that are too rare for a draft."""
    return {"description": description, "categories": categories.split(), "allowOther": False}


PREDICTORS = {
    "AGE": describe_number("Age", "years", 16, 110),
    "SEX": describe_codes("Sex", "F M"),
    "RDELAY": describe_number("Time from stroke to randomisation", "hours", 0, 48),
    "RSBP": describe_number("Systolic blood pressure", "mmHg", 50, 300),
    "RCONSC": describe_codes("Fully alert, drowsy or unconscious", "F D U"),
    "RSLEEP": describe_codes("Symptoms noted on waking", "N Y"),
    "RATRIAL": describe_codes("Atrial fibrillation", "N Y"),
    "RVISINF": describe_codes("Infarct visible on CT", "N Y"),
    **{
        f"RDEF{at}": describe_codes(f"{name} (C: cannot assess)", "N Y C")
        for at, name in enumerate(DEFICITS, 1)
    },
    "STYPE": describe_codes("Stroke subtype", "TACS PACS LACS POCS OTH"),
}


def read_trial(file: Path, hospitals: int) -> pd.DataFrame:
    """Return each patient's predictors, outcome, real hospital (`centre`), site and network.

    The largest `hospitals` of each training network's country train. All others are pooled into four sites.
    """
    trial = pd.read_csv(file, usecols=["COUNTRY", "HOSPNUM", "ID14", *PREDICTORS], encoding="latin-1")
    sizes = trial[trial.COUNTRY.isin(TRAINING_NETWORKS)].value_counts(["COUNTRY", "HOSPNUM"])
    trains = trial.set_index(["COUNTRY", "HOSPNUM"]).index.isin(
        sizes.groupby("COUNTRY").head(hospitals).index
    )
    pooled = trial.COUNTRY.map(VALIDATING_SITES).fillna("rest-of-world")
    return trial[list(PREDICTORS)].assign(
        centre=trial.HOSPNUM,
        patient_id=trial.index + 1,
        died=trial.ID14.map({0: "no", 1: "yes"}),
        site=("hospital-" + trial.HOSPNUM.astype(str)).where(trains, pooled),
        network=trial.COUNTRY.map(TRAINING_NETWORKS).where(trains, EXTERNAL),
    )


def draft_task(training: pd.DataFrame, rounds: int) -> collegium.Task:
    """Draft a task from the training hospitals' data, and add what only the investigators know."""
    task = collegium.draft(
        training.drop(columns="network"),
        kind="tabular-classification",
        target="died",
        site_column="site",
        rounds=rounds,
        private=False,
    )
    data = {
        "dictionary": PREDICTORS | {"died": {"type": "string", "description": "Death within 14 days (ID14)"}},
        "subgroups": {"SEX": {}, "AGE": {"cuts": [65, 80]}, "RCONSC": {}},
    }
    return task.update(name="stroke-mortality", purpose=PURPOSE, data=data)


def main() -> None:
    """Draft, train and validate the model, and write the report."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", type=Path, help="IST_corrected.csv")
    parser.add_argument("--out", type=Path, default=Path("var/examples/stroke-study"), help="a new folder")
    parser.add_argument("--hospitals", type=int, default=3, help="training hospitals per network")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--in-process", action="store_true", help="start no NVFlare, Flower, hub or chain")
    options = parser.parse_args()

    patients = read_trial(options.data, options.hospitals)
    pooled = patients.pop("centre")[patients.network == EXTERNAL].nunique()
    training, external = patients[patients.network != EXTERNAL], patients[patients.network == EXTERNAL]
    # Each network's largest hospital consents to being named, and so do the validating sites.
    largest = training.value_counts(["network", "site"]).groupby("network").head(1).index
    named = [*largest, *external.value_counts(["network", "site"]).index]
    run = collegium.simulate(
        draft_task(training, options.rounds),
        training,
        external=external,
        site_column="site",
        network_column="network",
        hospital_policies={f"{network}/{site}": {"destinations": ["site_report"]} for network, site in named},
        deployed=not options.in_process,
        out=options.out,
        threads=1,
    )
    print(run.validation)
    note = (
        f"The patients are from {training.site.nunique() + pooled} hospitals. Each training site is one, "
        f"and the {external.site.nunique()} validating site(s) pool the other {pooled}."
    )
    print(f"wrote {run.report(options.out / 'study-report.html', notes=[note])}")


if __name__ == "__main__":
    main()
