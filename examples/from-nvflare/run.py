"""Heart disease at four hospitals, trained by an unchanged script for NVFlare's Client API."""

import random
from collections.abc import Iterator
from pathlib import Path

from examples.common.datasets import Row, find_file, read_rows, split
from examples.common.experiment import Comparison, Options, Result, run_experiment

HERE = Path(__file__).resolve().parent
HOSPITALS = ("cleveland", "hungarian", "switzerland", "va")
COLUMNS = ("age", "sex", "cp", "trestbps", "chol", "fbs", "restecg", "thalach", "exang", "oldpeak")


def read_patients(path: Path) -> list[Row]:
    """Read UCI's folder of `processed.*.data` files, or a table with their columns, `site` and `label`."""
    if path.is_file():
        return read_rows(path, lambda row: {name: row[name] for name in (*COLUMNS, "site", "label")})
    rows: list[Row] = []
    for site in HOSPITALS:
        for line in find_file(path, f"^processed.{site}.data$").read_text().split():
            *values, grade = (None if each == "?" else float(each) for each in line.split(","))
            rows.append(
                dict(zip(COLUMNS, values, strict=False), site=site, label="disease" if grade else "none")
            )
    return rows


def generate_patient(number: int) -> Row:
    """Draw a patient of one of two hospitals. The disease lowers the maximum heart rate."""
    generator = random.Random(number)
    label, heart_rate = generator.choice([("none", 170), ("disease", 110)])
    known = {"thalach": generator.gauss(heart_rate, 15), "age": generator.gauss(54, 9)}
    return dict.fromkeys(COLUMNS) | known | {"site": HOSPITALS[number % 2], "label": label}


def run(options: Options) -> Iterator[Result]:
    """Build this folder as a plugin, and train with its script at each hospital."""
    rows = read_patients(options.data) if options.data else list(map(generate_patient, range(200)))
    train, test = split(rows, 0.3)
    trained = options.simulate(options.load_task(HERE / "task.toml", plugin=HERE), train, site_column="site")
    yield Comparison("Area under the ROC curve", trained.evaluate(test), "auroc")


if __name__ == "__main__":
    run_experiment(HERE.name, run)
