"""Financial sentiment with p-tuning and LoRA under label skew, after arXiv:2402.07792."""

import re
from collections.abc import Iterator
from pathlib import Path

from examples.common.datasets import Row, read_rows, sample, split
from examples.common.experiment import Comparison, Options, Result, run_experiment

HERE = Path(__file__).resolve().parent
NETWORKS, ALPHA = 3, 1.0
TRAINING_HEADLINES, TEST_HEADLINES = 1800, 600


def read_headlines(path: Path) -> list[Row]:
    """Read Financial PhraseBank's text file, SEntFiN's CSV file, or a table of `text` and `label`."""
    if path.suffix == ".txt":
        lines = (line.rpartition("@") for line in path.read_text("latin-1").split("\n") if line)
        return [{"text": text, "label": label} for text, _, label in lines]
    return read_rows(path, parse_headline)


def parse_headline(row: Row) -> Row | None:
    """Parse a row. SEntFiN labels each company in a headline, so headlines with several are left out."""
    if "Decisions" not in row:
        return {"text": row["text"], "label": row["label"]}
    labels = re.findall(r""":\s*['"]+(negative|neutral|positive)""", row["Decisions"])
    return {"text": row["Title"], "label": labels[0]} if len(labels) == 1 else None


def generate_headline(number: int) -> Row:
    """Return a headline whose verb gives away its label."""
    label, verb = [("negative", "falls"), ("neutral", "meets"), ("positive", "gains")][number % 3]
    return {"text": f"{number} {verb}", "label": label}


def split_headlines(rows: list[Row]) -> tuple[list[Row], list[Row]]:
    """Sample the networks' headlines and the test set. A headline that occurs twice is never in both."""
    train, test = split({row["text"]: row for row in rows}.values(), 0.2)
    return sample(train, TRAINING_HEADLINES), sample(test, TEST_HEADLINES)


def run(options: Options) -> Iterator[Result]:
    """Classify financial headlines among three networks with skewed labels."""
    rows = read_headlines(options.data) if options.data else list(map(generate_headline, range(45)))
    train, test = split_headlines(rows)
    for method, file in {"P-tuning": "p-tuning.toml", "LoRA": "lora.toml"}.items():
        trained = options.simulate(options.load_task(HERE / file), train, networks=NETWORKS, alpha=ALPHA)
        yield Comparison(f"{method}: accuracy", trained.evaluate(test), "accuracy")


if __name__ == "__main__":
    run_experiment(HERE.name, run)
