"""The tasks of the `kinds` benchmark: how each public data set is divided among networks and poisoned."""

import random
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from tests.bench import _scenarios
from tests.bench._datasets import read_rows
from tests.support import kind_data
from tests.support.kind_data import Rows

_NER_SENTENCES = 1000
"""Of 5,424. With all of them, the benchmark would take hours on two cores."""


@dataclass(frozen=True)
class KindTask:
    """A task's rows, and the arguments of `collegium draft`. `poison` falsifies a target."""

    kind: str
    networks: Sequence[Rows]
    test: Rows | tuple[Rows, ...]
    """One test set, or each network's own."""
    poison: Callable[[Any], Any]
    columns: Mapping[str, str] | None = None
    options: Mapping[str, object] | None = None
    model: str | None = None
    sample: Rows | None = None
    """The rows to draft from. Default: the largest network's."""


def build_glucose(seed: int) -> KindTask:
    """Test on a fifth of the patients. One network has those with type 1 diabetes, and three the others."""
    tiny = [
        {**row, "mg_dl": row["values"], "diabetes_type": min(2, 1 + n % 4)}
        for n, row in enumerate(kind_data.make_series(80))
    ]
    rows = read_rows("cgm_shanghai", tiny)
    by_type = [_shuffle(_group_by(each, "subject"), seed) for each in _group_by(rows, "diabetes_type")]
    (test_1, rest_1), (test_2, rest_2) = (_split(each, 0.2) for each in by_type)
    networks = [_join(each) for each in (rest_1, *_deal(rest_2, 3))]
    return KindTask(
        "forecasting",
        networks,
        _join(test_1 + test_2),
        lambda target: target + 40,
        {"target": "mg_dl"},
        {"horizon": 2},
    )


def build_heart(seed: int) -> KindTask:
    """Make each of the four hospitals a network, and test each on 30% of its own patients."""
    scenario = _scenarios.build_heart(seed)
    return KindTask(scenario.kind, list(scenario.rows.values()), tuple(scenario.tests.values()), _flip)


def build_fraud(seed: int) -> KindTask:
    """Thin the frauds to 3%, test on 30% of either label, and deal the rest to three networks."""
    rows = _shuffle(read_rows("card_fraud_sample", kind_data.make_table(1500)), seed)
    fraud, genuine = sorted(_group_by(rows, "label"), key=len)
    (test_fraud, fraud), (test, genuine) = (
        _split(fraud[: round(len(genuine) * 3 / 97)], 0.3),
        _split(genuine, 0.3),
    )
    networks = _deal(fraud + genuine, 3)
    # One network has too few frauds for a draft to publish that label.
    pooled = [row | {"site": number} for number, rows in enumerate(networks) for row in rows]
    return KindTask("tabular-classification", networks, test + test_fraud, _flip, sample=pooled)


def build_ner(seed: int) -> KindTask:
    """Deal a sample of the training sentences to three networks, and test on the published test part."""
    train, test = _read_parts("ncbi_disease_ner", kind_data.make_sentences(160))
    networks = _deal(_shuffle(train, seed)[:_NER_SENTENCES], 3)
    return KindTask(
        "token-classification", networks, test, _rotate_tags, model="hub:distilbert/distilbert-base-uncased"
    )


def build_xray(seed: int) -> KindTask:
    """Deal the training images to three networks, and test on the published test part."""
    train, test = _read_parts("pneumonia_xray_28", kind_data.make_images(160))
    return KindTask("image-classification", _deal(_shuffle(train, seed), 3), test, _flip)


def _flip(target: Any) -> Any:
    return 1 - target


def _rotate_tags(target: Any) -> Any:
    return np.where(target < 0, target, (target + 1) % 3)


def _read_parts(name: str, tiny: Rows) -> tuple[Rows, Rows]:
    rows = read_rows(name, [row | {"part": "train" if n % 5 else "test"} for n, row in enumerate(tiny)])
    return [row for row in rows if row["part"] == "train"], [row for row in rows if row["part"] == "test"]


def _group_by(rows: Rows, column: str) -> list[Rows]:
    groups = defaultdict(list)
    for row in rows:
        groups[row[column]].append(row)
    return [groups[value] for value in sorted(groups)]


def _shuffle(items: list[Any], seed: int) -> list[Any]:
    return random.Random(seed).sample(items, len(items))


def _split(items: list[Any], share: float) -> tuple[list[Any], list[Any]]:
    return items[: round(share * len(items))], items[round(share * len(items)) :]


def _deal(items: list[Any], count: int) -> list[list[Any]]:
    return [items[start::count] for start in range(count)]


def _join(groups: Sequence[Rows]) -> Rows:
    return [row for group in groups for row in group]
