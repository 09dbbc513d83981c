"""Runs a published job at its full size, and prints the FlowerTune leaderboard's numbers."""

import argparse
from pathlib import Path
from statistics import fmean

import collegium
from examples.common.medical_exams import PARTITIONS, find_exams, read_training_set

HERE = Path(__file__).resolve().parent


def launch(task: collegium.Task, data: Path, out: Path, *, baselines: bool = False) -> str:
    """Train a task on 20 partitions, and return its scores and its communication cost as Markdown."""
    exams, rows = find_exams(data), read_training_set(data)
    # The partitions are identically distributed, so one stands for all.
    alone = ["network-1"] if baselines else False
    run = collegium.simulate(task, rows, networks=PARTITIONS, validate=False, baselines=alone, out=out)
    results = [run.evaluate(file, medical_set=name.lower(), intervals=False) for name, file in exams.items()]
    lines = [f"| Model | {' | '.join(exams)} | Average |", "|---" * (len(exams) + 2) + "|"]
    for model in results[0].models:
        scores = [100 * each.models[model]["leaderboard_accuracy"].value for each in results]
        lines.append(f"| {model} | {' | '.join(f'{each:.2f}' for each in [*scores, fmean(scores)])} |")
    terms = task.terms.model_dump(include={"rounds", "proposers", "voters"})
    traffic_mib = collegium.estimate_traffic(run.spec, PARTITIONS, **terms) / 2**20
    return "\n".join([*lines, "", f"Communication, with voting: {traffic_mib:,.1f} MiB"])


def main() -> None:
    """Parse the command line, and launch the job."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("job", choices=sorted(each.stem for each in HERE.glob("*.toml")))
    parser.add_argument("--data", type=Path, required=True, help="the folder that the README describes")
    parser.add_argument(
        "--baselines", action="store_true", help="also train one network alone, and centrally"
    )
    parser.add_argument("--out", type=Path, help="a new folder; default: var/examples/JOB")
    options = parser.parse_args()
    try:
        task = collegium.Task.load(HERE / f"{options.job}.toml", "var/models")
        out = options.out or Path("var/examples", options.job)
        print(launch(task, options.data, out, baselines=options.baselines))
    except collegium.InvalidInputError as error:
        parser.error(str(error))


if __name__ == "__main__":
    main()
