"""Extraction of diseases from PubMed abstracts as JSON, on the NCBI Disease Corpus (Doğan et al. 2014)."""

from collections.abc import Iterator
from pathlib import Path

from examples.common.datasets import Row, read_rows, sample
from examples.common.experiment import Comparison, Options, Result, run_experiment

HERE = Path(__file__).resolve().parent
TRAINING_SENTENCES, TEST_SENTENCES = 300, 300


def build_record(words: list[str], tags: list[str]) -> Row:
    """Return a sentence with the mentions that its BIO tags mark, in order."""
    mentions: list[str] = []
    for word, tag in zip(words, tags, strict=True):
        if tag.startswith("B"):
            mentions.append(word)
        elif tag.startswith("I"):
            mentions[-1] += f" {word}"
    return {"prompt": " ".join(words), "completion": {"diseases": mentions}}


def read_part(path: Path, part: str) -> list[Row]:
    """Read `train` or `test`, from a folder of CoNLL files or a table of `part`, `words` and `tags`."""
    if not path.is_dir():
        return read_rows(
            path, lambda row: build_record(row["words"], row["tags"]) if row["part"] == part else None
        )
    sentences = filter(str.strip, (path / f"{part}.tsv").read_text().split("\n\n"))
    tables = ([line.split("\t") for line in each.strip().splitlines()] for each in sentences)
    return [build_record([row[0] for row in table], [row[-1] for row in table]) for table in tables]


def generate_record(number: int) -> Row:
    """Return a sentence that names one disease."""
    return build_record(["Patient", str(number), "has", ("asthma", "gout")[number % 2]], ["O", "O", "O", "B"])


def run(options: Options) -> Iterator[Result]:
    """Teach SmolLM2 to list the diseases in a sentence, among three networks."""
    if options.data:
        train = sample(read_part(options.data, "train"), TRAINING_SENTENCES)
        # The first half of this sample was used to choose the settings, so it is not scored.
        test = sample(read_part(options.data, "test"), 2 * TEST_SENTENCES)[-TEST_SENTENCES:]
    else:
        train, test = list(map(generate_record, range(45))), list(map(generate_record, range(45, 47)))
    trained = options.simulate(
        options.load_task(HERE / "task.toml"), train, networks=3, validate=False, baselines=not options.small
    )
    evaluation = trained.evaluate(test, num_generated=len(test))
    yield Comparison("F1 of the diseases", evaluation, "diseases.f1")
    yield Comparison("Valid JSON", evaluation, "valid_json")
    yield Comparison("Loss in nats per token", evaluation, "loss_nats")


if __name__ == "__main__":
    run_experiment(HERE.name, run)
