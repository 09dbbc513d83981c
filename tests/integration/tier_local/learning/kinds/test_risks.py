"""`predict`, `evaluate`, the exported file and its coefficients give the same recalibrated risks."""

import csv
import json
import math
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from scipy.special import expit, logit, softmax

import collegium
from contracts.digests import file_digest
from contracts.task.label_shares import LABEL_SHARES
from contracts.validation.results import VALIDATION_FILE, Validation
from tests.support import kind_data, kind_tasks
from tests.support.exports import run_onnx
from tests.support.kind_data import Rows, make_table, write_rows
from tests.support.validation_reports import build_report
from tier_local.extras.kinds import table_export
from tier_local.learning.evaluation.calibration import Calibration
from tier_local.learning.kinds.export_check import ExportMismatchError

TABLE = "tabular-classification"
DICTIONARY = {
    "age": {"type": "number", "unit": "years", "missingValues": ["99.9"], "constraints": {"maximum": 110.1}},
    "lactate": {"constraints": None},
    "ward": {"type": "string", "missingValues": ["unknown"], "allowOther": True},
}
CLEAN = [
    *make_table(8, seed=3),
    {"age": 110.1, "lactate": 500, "ward": "eye"},
    {"age": None, "lactate": None, "ward": None},
]
CLEAN = [{name: row[name] for name in ("age", "lactate", "ward")} for row in CLEAN]
UNTIDY = [
    {"age": age, "lactate": 2, "ward": ward}
    for age, ward in [(99.9, " ICU."), (110.1, "Unknown"), (math.nan, math.nan), (50, "N/A"), (50, "")]
]


def make_run(folder: Path, rows: Rows, kind: str = TABLE, **data: Any) -> collegium.Run:
    """Return a run whose linear model has random weights."""
    task = collegium.draft(rows, kind=kind, private=False, options={"hidden_sizes": []}).update(data=data)
    spec, random = task.build(folder / "task").spec, np.random.RandomState(0)
    run = collegium.Run.create(folder / "run", spec, model_cache=folder, columns=task.columns)
    tensors = {
        each.name: random.normal(0, 0.4, each.shape).astype(np.float32) for each in spec.manifest.tensors
    }
    if LABEL_SHARES in tensors:
        tensors[LABEL_SHARES] = (shares := np.exp(tensors[LABEL_SHARES])) / shares.sum()
    for name in ("federated", "central"):
        run.add_adapter(name, spec.manifest.encode(tensors))
    return run


def validate(run: collegium.Run) -> Validation:
    report = build_report(run.spec.digest, file_digest(run.adapters["federated"]), bias=3)
    run.add_validation(validation := Validation.combine({"a": report}))
    return validation


def predict(run: collegium.Run, rows: Rows, **options: Any) -> Any:
    return np.array([each["probability_yes"] for each in run.predict(rows, **options)])


def add_up(folder: Path, row: dict[str, Any]) -> list[float]:
    """Follow the card's instructions for the coefficients, and return one sum for each intercept."""
    table, sums = list(csv.DictReader((folder / "coefficients.csv").read_text().splitlines())), []
    for intercept in (each for each in table if each["term"] == "intercept"):
        own = (each for each in table if each["outcome"] == intercept["outcome"])
        terms = {(each["column"], each["term"], each["category"]): each for each in own}
        total = float(intercept["coefficient"])
        for name, cell in row.items():
            missing = terms[name, "missing", ""]
            value, factor = missing["reference"] if cell is None else cell, 1.0
            if term := terms.get((name, "number", "")):
                factor = np.clip(float(value), float(term["minimum"]), float(term["maximum"]))
            else:
                term = terms.get((name, "category", value)) or terms[name, "other", ""]
            total += factor * float(term["coefficient"]) + (cell is None) * float(missing["coefficient"])
            for ratio in term.keys() & {"odds_ratio", "hazard_ratio"}:
                assert math.log(float(term[ratio])) == pytest.approx(float(term["coefficient"]))
        sums.append(total)
    return sums


@pytest.fixture
def run(tmp_path: Path) -> collegium.Run:
    return make_run(tmp_path, make_table(100), dictionary=DICTIONARY)


def test_no_report_changes_a_prediction(run: collegium.Run, tmp_path: Path) -> None:
    plain, validation = predict(run, CLEAN), validate(run)
    assert validation == collegium.Run.load(run.folder).validation
    assert predict(run, CLEAN) == pytest.approx(plain)
    earlier = validation.model_dump() | {"recalibration": {"intercept": -9, "slope": 1}}
    (run.folder / VALIDATION_FILE).write_text(json.dumps(earlier))
    assert run_onnx(run.export(tmp_path / "model"), CLEAN)[:, 1] == pytest.approx(plain, abs=1e-6)
    with pytest.raises(collegium.InvalidInputError):
        run.report(tmp_path / "report.html")


def test_a_hospitals_recalibration_applies_everywhere(run: collegium.Run, tmp_path: Path) -> None:
    plain = predict(run, rows := make_table(60, seed=1))
    run.set_recalibration("federated", Calibration(offsets=(0, -1.5), scale=0.6, fitted_to="our records"))
    risks, is_ill = expit(0.6 * logit(plain) - 1.5), np.array([row["label"] == "yes" for row in rows])
    assert predict(run, rows) == pytest.approx(risks, abs=1e-6)
    assert predict(run, rows, recalibration=False) == pytest.approx(plain)
    file = write_rows(tmp_path / "rows.jsonl", rows)
    printed = kind_tasks.run("predict", run.folder, file, "--no-recalibration")["predictions"]
    assert [each["probability_yes"] for each in printed] == pytest.approx(plain)
    for is_applied, expected in ((True, risks), (False, plain)):
        models = run.evaluate(rows, intervals=False, recalibration=is_applied).models
        assert models["federated"]["brier"].value == pytest.approx(
            np.square(expected - is_ill).mean(), abs=1e-6
        )
        assert models["base"]["brier"].value == pytest.approx(0.4 * 0.6)

    out = run.export(tmp_path / "model")
    assert run_onnx(out, CLEAN + UNTIDY)[:, 1] == pytest.approx(predict(run, CLEAN + UNTIDY), abs=1e-6)
    assert [expit(add_up(out, row)[0]) for row in CLEAN] == pytest.approx(predict(run, CLEAN), abs=1e-6)
    assert "× 0.600 -1.500" in (out / "README.md").read_text()


def test_predicting_names_an_input_that_no_record_has(
    run: collegium.Run, capsys: pytest.CaptureFixture[str]
) -> None:
    name, rows = run.spec.data.columns[0], make_table(20, seed=1)
    emptied = [row | {name: None} for row in rows]
    capsys.readouterr()
    predict(run, emptied + rows)
    predict(run, emptied, mapping={name: {"absent": True}})
    assert repr(name) not in capsys.readouterr().err
    predict(run, emptied)
    assert repr(name) in capsys.readouterr().err


def test_a_recalibration_counts_only_for_its_model(run: collegium.Run) -> None:
    validation = validate(run)
    assert run.recalibrate(make_table(200, seed=1))
    run.add_adapter(
        "federated", run.spec.manifest.encode({name: -each for name, each in run.load_adapter().items()})
    )
    assert run.validation is None
    assert predict(run, CLEAN) == pytest.approx(predict(run, CLEAN, recalibration=False))
    with pytest.raises(collegium.InvalidInputError):
        run.add_validation(validation)


def test_a_hospital_recalibrates_on_a_file_but_not_on_its_test_part(
    run: collegium.Run, tmp_path: Path
) -> None:
    true = expit(2 * logit(predict(run, rows := make_table(1500, seed=1))) - 1)
    draws = np.random.RandomState(0).rand(len(rows)) < true
    rows = [row | {"label": "yes" if is_ill else "no"} for row, is_ill in zip(rows, draws, strict=True)]
    heldout, test = (write_rows(tmp_path / f"{part}.jsonl", rows) for part in ("heldout", "test"))
    result = kind_tasks.run("hospital", "model", "--run", run.folder, "--recalibrate", heldout)
    assert predict(run, rows[::20]) == pytest.approx(true[::20], abs=0.06)
    assert json.loads(run.recalibrate(rows).model_dump_json()) == result["calibration"]
    for unfit in (test, make_table(100, prevalence=0.04)):
        with pytest.raises(collegium.InvalidInputError):
            run.recalibrate(unfit)


def test_recalibration_warns_of_swapped_labels(
    run: collegium.Run, capsys: pytest.CaptureFixture[str]
) -> None:
    risks = predict(run, rows := make_table(400, seed=1))
    draws = np.random.RandomState(0).rand(len(rows)) < risks
    for labels, warns in ((("no", "yes"), False), (("yes", "no"), True)):
        run.recalibrate([row | {"label": labels[int(x)]} for row, x in zip(rows, draws, strict=True)])
        assert ("swapped" in capsys.readouterr().err) == warns


@pytest.mark.parametrize("kind", [TABLE, "tabular-regression", "tabular-survival"])
def test_the_file_and_the_coefficients_give_the_predictions(kind: str, tmp_path: Path) -> None:
    rows = [
        row | {"label": "abc"[at % 3] if kind == TABLE else at % 17} for at, row in enumerate(make_table(120))
    ]
    if kind == "tabular-survival":
        for row, other in zip(rows, kind_data.make_follow_up(120), strict=True):
            row.update(duration=other["duration"] + row.pop("label"), event=other["event"])
    run = make_run(tmp_path, rows, kind, dictionary=DICTIONARY)
    out = run.export(tmp_path / "model")
    for row, predicted, exported in zip(CLEAN, run.predict(CLEAN), run_onnx(out, CLEAN), strict=True):
        (first, *others), sums = predicted.values(), add_up(out, row)
        links = {TABLE: softmax([0, *sums]), "tabular-survival": np.exp(-np.exp(sums))}
        for found in (np.ravel(exported), links.get(kind, sums)):
            assert found == pytest.approx(others or [first], abs=1e-4)


def test_columns_may_have_any_name_and_spelling(tmp_path: Path) -> None:
    columns = {
        "probabilities": ["1", "2"],
        "model/inputs": ["Aa", "aa", "None"],
        "a```b": ["(x+", "ß y", "-"],
    }
    rows = [
        row | {name: texts[at % len(texts)] for name, texts in columns.items()} | {"inputs": at % 7}
        for at, row in enumerate(make_table(90))
    ]
    run = make_run(tmp_path, rows)
    out = run.export(tmp_path / "model")
    assert run_onnx(out, rows)[:, 1] == pytest.approx(predict(run, rows), abs=1e-6)
    assert (out / "README.md").read_text().count("```") == 2


def test_the_check_finds_a_file_that_misreads_a_missing_code(
    run: collegium.Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(table_export, "MISSING_CATEGORIES", ("",))
    monkeypatch.setattr(table_export, "_NULLS", ("None",))
    with pytest.raises(ExportMismatchError):
        run.export(tmp_path / "model")


def make_rare(patients: int, one_in: int) -> Rows:
    return [row | {"label": "no" if at % one_in else "yes"} for at, row in enumerate(make_table(patients))]


@pytest.mark.parametrize(
    ("patients", "one_in", "options", "is_linear"),
    [
        (600, 10, {}, True),
        (1500, 10, {}, False),
        (150, 2, {}, False),
        (600, 10, {"hidden_sizes": [8]}, False),
        (1500, 10, {"hidden_sizes": []}, True),
    ],
)
def test_few_events_of_a_rare_outcome_get_a_regularized_linear_model(
    patients: int, one_in: int, options: dict[str, Any], is_linear: bool
) -> None:
    spec = collegium.draft(make_rare(patients, one_in), kind=TABLE, private=False, options=options).spec

    assert (not spec.data.options["hidden_sizes"]) == (spec.training.adam_epsilon > 1e-8) == is_linear


def test_that_model_starts_at_a_stated_prevalence(tmp_path: Path) -> None:
    task = collegium.draft(rows := make_rare(600, 20), kind=TABLE, private=False)
    task = task.update(data={"stratum_weights": task.spec.data.expected_shares})
    spec = task.build(tmp_path / "task").spec
    run = collegium.Run.create(tmp_path / "run", spec, model_cache=tmp_path, columns=task.columns)
    run.add_adapter("federated", next((tmp_path / "task").glob("*.safetensors")).read_bytes())

    assert predict(run, rows[:5]) == pytest.approx(0.05, rel=0.01)
