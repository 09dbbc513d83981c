"""Training, `predict` and the exports all decline a value that the dictionary rules out."""

import csv
import math
from pathlib import Path
from typing import Any

import numpy as np
import onnxruntime
import pytest
from safetensors.numpy import save

import collegium
from tests.support.exports import run_onnx
from tests.support.kind_data import Rows
from tier_local.learning.data.records import InvalidRecordError

DICTIONARY: dict[str, Any] = {
    "alt": {"type": "number", "constraints": {"minimum": 0, "maximum": 6000}, "missingValues": ["9999"]},
    "visits": {"type": "integer", "constraints": {}},
    "grade": {"type": "string", "categories": ["I", "II"]},
}
VALID = [{"alt": 6000}, {"alt": 0}, {"alt": 9999}, {"alt": None}, {"visits": None}, {"grade": ""}]
INVALID = [
    *({"alt": each} for each in (6001, -1, math.inf)),
    *({"visits": each} for each in (1.5, -math.inf, 1e30)),
    {"grade": "IV"},
]


def make_rows(count: int) -> Rows:
    random = np.random.default_rng(1)
    return [
        {
            "patient_id": f"P{at}",
            "alt": round(random.lognormal(3.3, 0.6)),
            "visits": at % 13,
            "grade": ["I", "II"][random.integers(2)],
            "label": ["no", "yes"][random.integers(2)],
            "days": round(random.exponential(50)) + 1,
            "event": int(random.random() < 0.7),
        }
        for at in range(count)
    ]


def open_run(task: collegium.Task, folder: Path) -> collegium.Run:
    """Return a run with random weights."""
    task.build(folder)
    spec = collegium.TaskSpec.parse((folder / "task.json").read_bytes())
    random, start = np.random.default_rng(1), task.load_kind().create_initial_adapter(spec)
    tensors = {name: random.standard_normal(each.shape, np.float32) / 20 for name, each in start.items()}
    (folder / "adapter.safetensors").write_bytes(save(tensors))
    return collegium.Run.load(folder)


@pytest.mark.parametrize(
    ("kind", "target"), [("classification", "label"), ("regression", "days"), ("survival", "days")]
)
def test_a_table_model_judges_no_invalid_row(kind: str, target: str, tmp_path: Path) -> None:
    rows, options = make_rows(200), {"hidden_sizes": []}
    task = collegium.draft(
        rows,
        kind=f"tabular-{kind}",
        target=target,
        inputs=list(DICTIONARY),
        dictionary=DICTIONARY,
        options=options,
        private=False,
    )
    rows = [row | change for row, change in zip(rows, [*INVALID, *VALID, *[{}] * 200], strict=False)]
    is_invalid = [at < len(INVALID) for at in range(len(rows))]
    assert task.check(rows).patients == [row["patient_id"].lower() for row in rows[len(INVALID) :]]
    # They may have been registered for another task.
    for row in rows[: len(INVALID)]:
        with pytest.raises(InvalidRecordError):
            task.load_kind().parse(row)

    run = open_run(task, tmp_path / "run")
    predicted = run.predict(rows)
    assert [each.keys() == {"patient", "error"} for each in predicted] == is_invalid
    exported = run_onnx(run.export(tmp_path / "model"), rows).reshape(len(rows), -1)
    assert np.isnan(exported).all(axis=1).tolist() == is_invalid
    last = [list(each.values())[-1] for each in predicted[len(INVALID) :]]
    assert exported[len(INVALID) :, -1] == pytest.approx(last, abs=1e-4)
    with (tmp_path / "model/coefficients.csv").open() as file:
        assert [float(each["valid_to"]) for each in csv.DictReader(file) if each["valid_to"]] == [6000]


def test_a_forecast_judges_no_invalid_window(tmp_path: Path) -> None:
    series = np.random.default_rng(1).normal(140, 20, (60, 12)).round().tolist()
    rows = [{"patient_id": f"P{at}", "values": each} for at, each in enumerate(series)]
    column = {"constraints": {"minimum": 40, "maximum": 400}, "missingValues": ["111"]}
    options = {"context_length": 3, "step_minutes": 5}
    task = collegium.draft(
        rows, kind="forecasting", dictionary={"values": column}, options=options, private=False
    )
    assert len(task.load_kind().parse({"values": [100, 401, 100, 100, 100, 100]})[1]) == 1
    run, windows = (
        open_run(task, tmp_path / "run"),
        [[150, 150, each] for each in (401, 39, 111, math.inf, 400)],
    )
    predicted = run.predict([*({"patient_id": "N", "values": each} for each in windows), *rows])[
        : len(windows)
    ]
    session = onnxruntime.InferenceSession(run.export(tmp_path / "model") / "model.onnx")
    (exported,) = session.run(None, {"inputs": np.array(windows, np.float32)[..., None]})
    assert np.isnan(exported).tolist() == ["error" in each for each in predicted] == [True] * 4 + [False]
    assert exported[-1] == pytest.approx(predicted[-1]["prediction"])

    # An ordinary reading in the same step must not hide the extreme one.
    readings = [
        {"patient_id": patient, "time": f"2026-01-01 08:{minute:02}", "values": value}
        for patient, last in (("A", 900), ("B", None))
        for minute, value in ((0, 150), (5, 150), (10, 150), (11, last))
    ]
    assert ["error" in each for each in run.predict(readings, columns={"time": "time"})] == [True, False]


def test_a_draft_takes_no_word_for_an_extreme_value_as_missing() -> None:
    words = ["HI", ">ULN", "haemolysed"] * 10
    rows = [row | {"alt": words[at]} if at < 30 else row for at, row in enumerate(make_rows(400))]
    task = collegium.draft(rows, kind="tabular-classification", inputs=["alt"], private=False)
    assert task.spec.data.dictionary["alt"].missing_values == ("haemolysed",)
