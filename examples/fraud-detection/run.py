"""Card fraud detection among five banks, after FLock's example."""

import random
from collections.abc import Iterator
from pathlib import Path

from deploy.experiments import (
    Experiment,
    Options,
    Result,
    Row,
    partition_iid,
    read_rows,
    run_experiment,
    sample,
    split,
)

HERE = Path(__file__).resolve().parent
COMPONENTS = [f"V{number}" for number in range(1, 29)]
MAX_FRAUD_SHARE = 0.03


def parse_payment(row: Row) -> Row:
    """Parse a row of `creditcard.csv`, or one with the columns `v` (a list), `amount` and `label`."""
    if "v" in row:
        return dict(zip(COMPONENTS, row["v"], strict=True), Amount=row["amount"], label=row["label"])
    features = {name: float(row[name]) for name in (*COMPONENTS, "Amount")}
    return {**features, "label": "fraud" if int(row["Class"]) else "genuine"}


def generate_payment(number: int) -> Row:
    """Draw a payment. Every fifth is a fraud, whose components are shifted."""
    generator, is_fraud = random.Random(number), number % 5 == 0
    components = {name: generator.gauss(-is_fraud, 1) for name in COMPONENTS}
    return parse_payment({**components, "Amount": generator.expovariate(1 / 90), "Class": is_fraud})


def run(options: Options) -> Iterator[Result]:
    """Detect card fraud when each bank has seen only a few cases."""
    rows = (
        read_rows(options.data, parse_payment) if options.data else list(map(generate_payment, range(1500)))
    )
    train, test = split(rows, 0.3)
    genuine, fraud = ([row for row in train if row["label"] == label] for label in ("genuine", "fraud"))
    # This keeps fraud rare if the file is a sample in which it is overrepresented.
    fraud = sample(fraud, round(len(genuine) * MAX_FRAUD_SHARE / (1 - MAX_FRAUD_SHARE)))
    experiment = Experiment(HERE / "task.toml", partition_iid(genuine + fraud, 5, "bank"), options)
    experiment.train_baselines()
    experiment.train_federated()
    yield experiment.compare("Area under the precision-recall curve", test, "auprc")
    yield {"Payments at all banks": len(genuine + fraud), "Frauds among them": len(fraud)}


if __name__ == "__main__":
    run_experiment(HERE.name, run)
