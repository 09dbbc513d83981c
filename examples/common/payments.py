"""The credit card payments of Worldline and ULB (Dal Pozzolo et al. 2015), and generated ones."""

import random
from pathlib import Path

from examples.common.datasets import Row, read_rows, sample, split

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


def load_payments(path: Path | None) -> tuple[list[Row], list[Row]]:
    """Return the training and the test payments of a file, or generated ones if there is none."""
    rows = read_rows(path, parse_payment) if path else map(generate_payment, range(1500))
    # The publisher's file has duplicates, which must not be both trained and tested on.
    train, test = split({tuple(row.values()): row for row in rows}.values(), 0.3)
    genuine, fraud = ([row for row in train if row["label"] == label] for label in ("genuine", "fraud"))
    # This keeps fraud rare if the file is a sample in which it is overrepresented.
    return genuine + sample(fraud, round(len(genuine) * MAX_FRAUD_SHARE / (1 - MAX_FRAUD_SHARE))), test
