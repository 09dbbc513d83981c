"""Pneumonia in chest X-rays with a vision-language model, on PneumoniaMNIST (arXiv:2110.14795)."""

from collections.abc import Iterator
from pathlib import Path

import numpy as np

from examples.common.datasets import Row, read_rows, sample
from examples.common.experiment import Comparison, Options, Result, run_experiment

HERE = Path(__file__).resolve().parent
TRAINING_IMAGES = 300
LABELS = ("normal", "pneumonia")


def read_part(path: Path, part: str) -> list[Row]:
    """Read `train` or `test`, from MedMNIST's archive or a table of `part`, `pixels` and `label`."""
    if path.suffix != ".npz":
        return read_rows(
            path, lambda row: {"image": row["pixels"], "label": row["label"]} if row["part"] == part else None
        )
    with np.load(path) as archive:
        pairs = zip(archive[f"{part}_images"], archive[f"{part}_labels"].ravel(), strict=True)
        return [{"image": image.tolist(), "label": LABELS[label]} for image, label in pairs]


def generate_image(number: int) -> Row:
    """Return noise that is brighter for pneumonia."""
    pixels = np.random.default_rng(number).integers(100, size=(28, 28)) + 150 * (number % 2)
    return {"image": pixels.tolist(), "label": LABELS[number % 2]}


def run(options: Options) -> Iterator[Result]:
    """Teach SmolVLM to recognize pneumonia, among three networks."""
    if options.data:
        train = sample(read_part(options.data, "train"), TRAINING_IMAGES)
        test = read_part(options.data, "test")
    else:
        train, test = list(map(generate_image, range(18))), list(map(generate_image, range(18, 22)))
    task = options.load_task(HERE / "task.toml")
    # The small form's voters have one image each, and so cannot judge.
    small = {"baselines": False, "terms": {"tolerance": 2}} if options.small else {}
    trained = options.simulate(task, train, networks=3, validate=False, **small)
    evaluation = trained.evaluate(test)
    yield Comparison("AUROC", evaluation, "auroc")
    yield Comparison("Loss in nats", evaluation, "loss_nats")


if __name__ == "__main__":
    run_experiment(HERE.name, run)
