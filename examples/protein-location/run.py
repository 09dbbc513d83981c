"""Subcellular location from ESM-2 embeddings with a federated MLP, after arXiv:2402.07792."""

import random
import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from collegium import InvalidInputError
from examples.common.datasets import Row, read_rows, split
from examples.common.experiment import Comparison, Options, Result, run_experiment

HERE = Path(__file__).resolve().parent
ALPHA = 1.0


def read_table(path: Path) -> tuple[list[Row], list[Row]]:
    """Return the training and the test proteins of a table with `text`, `label` and `part`."""
    parts: defaultdict[str, list[Row]] = defaultdict(list)
    for row in read_rows(path, lambda row: {name: row[name] for name in ("text", "label", "part")}):
        parts[row["part"]].append(row)
    # Without DeepLoc's training part, its test part stands in for that, and is not tested on.
    return (parts["train"], parts["test"]) if "train" in parts else (parts["test"], parts["validation"])


def read_deeploc(path: Path) -> tuple[list[Row], list[Row]]:
    """Return the training and the test proteins of DeepLoc 1.0's FASTA file, or of a table."""
    if path.suffix != ".fasta":
        return read_table(path)
    train: list[Row] = []
    test: list[Row] = []
    for entry in path.read_text().split(">")[1:]:
        header, *lines = entry.splitlines()
        if not (found := re.fullmatch(r"\S+ (\S+)-[MSU]( test)?", header.strip())):
            raise InvalidInputError(
                f"{path}: expected a header like '>Q9H400 Cell.membrane-M', not '>{header}'"
            )
        # DeepLoc's authors also leave out the proteins with two locations.
        if found[1] != "Cytoplasm-Nucleus":
            (test if found[2] else train).append({"text": "".join(lines), "label": found[1]})
    return train, test


def generate_protein(number: int) -> Row:
    """Draw a sequence in which the amino acids that are typical of its location are frequent."""
    label, typical = [("Nucleus", "KR"), ("Cell.membrane", "LIV"), ("Extracellular", "CG")][number % 3]
    return {
        "text": "".join(random.Random(number).choices("ACDEFGHIKLMNPQRSTVWY" + 9 * typical, k=20)),
        "label": label,
    }


def run(options: Options) -> Iterator[Result]:
    """Predict where in a cell a protein is found, among three networks with skewed labels."""
    train, test = (
        read_deeploc(options.data) if options.data else split(map(generate_protein, range(200)), 0.2)
    )
    # With skewed labels, one round of the small form lowers the loss but does not yet raise the accuracy.
    task, rounds = options.load_task(HERE / "task.toml"), options.rounds or (3 if options.small else None)
    trained = options.simulate(task, train, networks=3, alpha=ALPHA, rounds=rounds)
    yield Comparison("Accuracy", trained.evaluate(test), "accuracy")


if __name__ == "__main__":
    run_experiment(HERE.name, run)
