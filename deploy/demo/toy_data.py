"""A toy data set that a tiny random Llama learns in a few steps: the text's last letter determines the label.

The files are laid out as in ``icd10.py``, and most of a network's training records have the same label.
"""

import json
import random
from collections.abc import Sequence
from pathlib import Path

LABELS = "abcd"
_LETTER_OF_LABEL = dict(zip(LABELS, "wxyz", strict=True))
_FILLER = "mnop"
_FILLER_LETTERS = 5
_LABEL_LETTERS = 15
"""With only one, ten steps learn little beyond the majority label, and voters reject honest proposals."""
_FAVOURITE_SHARE = 0.7
_TRAIN_RECORDS = 96
_HELDOUT_RECORDS = 24
_TEST_RECORDS = 40


def build(seed: int, folder: Path, network_names: Sequence[str], hospitals_per_network: int) -> None:
    """Generate a synthetic four-class data set, and write each hospital's records and the test set as JSONL.

    A text's last letter determines its label. Each network's training records are skewed towards one label.

    Args:
        seed: Seeds the generator.
        folder: Receives the files.
        network_names: The networks' names.
        hospitals_per_network: The number of hospitals in each network.
    """
    generator = random.Random(seed)
    for index, network in enumerate(network_names):
        favourite = LABELS[index % len(LABELS)]
        for hospital in range(1, hospitals_per_network + 1):
            site = folder / network / f"hospital-{hospital}"
            site.mkdir(parents=True)
            _write(site / "train.jsonl", [_record(generator, favourite) for _ in range(_TRAIN_RECORDS)])
            # Balanced, so that voters score every label.
            _write(site / "heldout.jsonl", _balanced(generator, _HELDOUT_RECORDS))
    # A hospital does not test on a record that it also trains or votes on.
    taken = [
        json.loads(line) for file in folder.glob("*/*/*.jsonl") for line in file.read_text().splitlines()
    ]
    test: list[dict[str, str]] = []
    for record in _balanced(generator, _TEST_RECORDS):
        while record in taken or record in test:
            record = _record(generator, record["label"], share=1.0)
        test.append(record)
    _write(folder / "test.jsonl", test)
    for at, site in enumerate(sites := sorted(folder.glob("*/*/"))):
        _write(site / "test.jsonl", test[at :: len(sites)])


def _balanced(generator: random.Random, count: int) -> list[dict[str, str]]:
    return [_record(generator, LABELS[number % len(LABELS)], share=1.0) for number in range(count)]


def _record(generator: random.Random, favourite: str, share: float = _FAVOURITE_SHARE) -> dict[str, str]:
    label = favourite if generator.random() < share else generator.choice(LABELS)
    filler = "".join(generator.choices(_FILLER, k=_FILLER_LETTERS))
    return {"text": filler + _LETTER_OF_LABEL[label] * _LABEL_LETTERS, "label": label}


def _write(file: Path, records: Sequence[dict[str, str]]) -> None:
    file.write_text("".join(json.dumps(record) + "\n" for record in records))
