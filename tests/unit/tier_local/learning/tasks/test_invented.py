"""Five invented rows draft a task that takes a real hospital's data. Five real ones draft nothing."""

import json
import random
from pathlib import Path
from typing import Any

import pytest

import collegium
from contracts.task.data import Data
from contracts.task.draft import Draft
from deploy.demo import random_llama
from tests.support.kind_data import Rows
from tier_local.common.errors import DictionaryError


def make_rows(**columns: list[Any]) -> Rows:
    cells = zip(*columns.values(), strict=True)
    return [{"patient_id": f"P{n}", **dict(zip(columns, each, strict=True))} for n, each in enumerate(cells)]


def read_data(task: collegium.Task) -> Data:
    assert task.settings["hospital_size"] == 2000
    return Draft.parse(task.settings).to_spec().data


# Each column has an accident: a perfect predictor, missing codes, long codes, and a seeming yes or no.
INPUTS = {
    "age": [34, 51, 62, 78, 85],
    "alt": [20, 25, 31, 40, 99],
    "birth_weight": [3210, 2980, 3460, 2890, 3705],
    "admissions": [0, 1, 0, 1, 1],
    "ward": ["icu", "surgery", "medicine", "medicine", "icu"],
}
OUTCOMES: dict[str, dict[str, list[Any]]] = {
    "tabular-classification": {"label": ["no", "no", "no", "yes", "yes"]},
    "tabular-regression": {"target": [2, 3, 5, 9, 14]},
    "tabular-survival": {"duration": [400, 300, 700, 30, 120], "event": [0, 1, 0, 1, 1]},
}
TEXTS = ["A cough.", "Chest pain.", "A rash.", "Short of breath.", "Dizzy."]


def make_hospital(outcomes: dict[str, list[Any]], alt_factor: float = 1) -> Rows:
    draw, rows = random.Random(1), range(200)
    return make_rows(
        age=[draw.randint(18, 100) for _ in rows],
        alt=[alt_factor * draw.lognormvariate(3.5, 1) if row else 9000 for row in rows],
        birth_weight=[draw.randint(900, 4800) for _ in rows],
        admissions=[draw.randint(0, 8) for _ in rows],
        ward=[draw.choice(["icu", "surgery", "medicine", "urology"]) for _ in rows],
        **{name: draw.choices(values, k=len(rows)) for name, values in outcomes.items()},
    )


@pytest.mark.parametrize("kind", OUTCOMES)
def test_a_table_keeps_its_columns_and_takes_wider_data(kind: str) -> None:
    task = collegium.draft(make_rows(**INPUTS, **OUTCOMES[kind]), kind=kind, invented=True)
    data = read_data(task)
    assert data.inputs == tuple(INPUTS)
    assert [name for name in INPUTS if data.dictionary[name].type == "string"] == ["ward"]
    assert all(9000 in data.dictionary[name].constraints for name in ("alt", "admissions"))
    assert not data.dictionary["alt"].missing_values
    assert len(task.check(make_hospital(OUTCOMES[kind])).lines) == 200
    with pytest.raises(DictionaryError, match="alt"):
        task.check(make_hospital(OUTCOMES[kind], alt_factor=1 / 60))


def test_a_number_needs_two_values() -> None:
    rows = make_rows(sodium=[140] * 5, **OUTCOMES["tabular-classification"])
    with pytest.raises(collegium.InvalidInputError, match="sodium"):
        collegium.draft(rows, kind="tabular-classification", invented=True)


def test_five_rows_are_refused_unless_they_are_declared_invented() -> None:
    rows = make_rows(**INPUTS, **OUTCOMES["tabular-classification"])
    with pytest.raises(collegium.InvalidInputError, match="--invented"):
        collegium.draft(rows, kind="tabular-classification", public_sample=True)


def draft_language(folder: Path, **columns: list[Any]) -> collegium.Task:
    random_llama.write(folder / "base")
    return collegium.draft(make_rows(**columns), folder / "base", model_cache=folder, invented=True)


@pytest.mark.parametrize(
    ("columns", "labels"),
    [
        ({"text": TEXTS, "label": list("abcde")}, tuple("abcde")),
        ({"prompt": TEXTS, "completion": ["yes", "no", "no", "yes", "no"]}, ("no", "yes")),
        ({"prompt": TEXTS, "completion": ["Rest.", "An ECG.", "A cream.", "Oxygen.", "Rest."]}, None),
    ],
)
def test_completions_are_labels_if_they_recur_or_are_named_so(
    tmp_path: Path, columns: dict[str, list[Any]], labels: tuple[str, ...] | None
) -> None:
    assert read_data(draft_language(tmp_path, **columns)).labels == labels


def test_an_extraction_takes_records_that_lack_a_key(tmp_path: Path) -> None:
    drugs = [json.dumps({"drug": name, "dose_mg": 5 * len(name)}) for name in "abcde"]
    task = draft_language(tmp_path, prompt=TEXTS, completion=drugs)
    assert read_data(task).json_schema["properties"].keys() == {"drug", "dose_mg"}
    own = ['{"drug": "x"}', '{"drug": "x", "dose_mg": null}', '{"drug": "x", "dose_mg": 2.5}']
    assert len(task.check(make_rows(prompt=TEXTS[:3], completion=own)).lines) == 3
