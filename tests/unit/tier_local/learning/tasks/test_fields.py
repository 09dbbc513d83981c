"""Sources, drafts and metrics of tasks without a causal language model."""

import io
import json
import math
import re
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow
import pyarrow.parquet
import pytest
import sklearn.metrics
import torch
from PIL import Image
from sklearn.linear_model import LogisticRegression

import collegium
from contracts.task.tags import BUILTIN_TAGS
from tests.support.kind_data import make_images, make_series, make_table, write_rows
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.layout import parse_assignments
from tier_local.learning.data.readers.sql import URL_VARIABLE
from tier_local.learning.kinds import load_kind, metrics
from tier_local.learning.kinds.registry import BUILTIN_KINDS
from tier_local.learning.tasks.check import CheckResult, load_records
from tier_local.learning.tasks.task import Task

TABLE = "tabular-classification"


def draft(folder: Path, kind: str, rows: Any, *options: str) -> dict[str, Any]:
    given = {key: json.loads(value) for key, value in parse_assignments(options, "--option").items()}
    return collegium.draft(
        write_rows(folder / "sample", rows), kind=kind, options=given, one_row_per_person=True, private=False
    ).settings


def check(document: dict[str, Any], file: Path, *columns: str) -> CheckResult:
    return Task(document).check(file, parse_assignments(columns, "--column"))


def list_fields(checked: CheckResult) -> list[dict[str, Any]]:
    return [json.loads(line)["fields"] for line in checked.lines]


@pytest.fixture(scope="module")
def table(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    return draft(tmp_path_factory.mktemp("draft"), TABLE, make_table(100))


def test_spec_and_sites_agree_on_the_builtin_kinds() -> None:
    assert BUILTIN_KINDS.keys() == BUILTIN_TAGS.keys()


@pytest.mark.parametrize("unit", [1, 1 / 18, 1000])
def test_the_loss_scale_is_the_naive_error_in_any_unit(unit: float, tmp_path: Path) -> None:
    series = [np.array(row["values"]) * unit for row in make_series(20)]
    found = draft(tmp_path, "forecasting", [{"values": each.tolist()} for each in series], "horizon=2")
    errors = np.concatenate([each[2:] - each[:-2] for each in series])
    assert found["data"]["options"]["loss_scale"] == pytest.approx(errors.std(), rel=0.06)
    assert Task(found).spec.default_terms["tolerance_micronats"] == pytest.approx(25_000, rel=0.1)


def test_the_tolerance_grows_with_a_round_but_stays_below_the_loss_of_a_rare_outcome(
    table: dict[str, Any],
) -> None:
    task = Task(table).update(training={"steps": 2000})
    short, longer, longest = (
        task.update(hospital_size=size).terms.tolerance_micronats for size in (50, 300, 10**6)
    )
    assert 56_000 == short < longer < longest < 400_000
    rare = task.update(
        data={"stratum_weights": dict(zip(table["data"]["labels"], (0.99, 0.01), strict=True))}
    )
    assert rare.terms.tolerance_micronats == 22_000


def test_a_robust_draft_averages_the_closest_majority() -> None:
    assert (
        collegium.draft(make_table(100), kind=TABLE, robust=True).spec.aggregation.rule == "closest_majority"
    )


def test_a_draft_holds_no_rare_value(tmp_path: Path) -> None:
    rows = make_table(100)
    rows[3] |= {"ward": "Secret", "label": "Secret"}
    assert "Secret" not in json.dumps(draft(tmp_path, TABLE, rows))
    with pytest.raises(InvalidInputError, match="hiden_sizes"):
        draft(tmp_path, TABLE, rows, "hiden_sizes=[]")


@pytest.mark.parametrize(
    ("section", "change"),
    [
        ("data", {"kind": "unknown"}),
        ("data", {"target": "age"}),
        ("data", {"options": {"size": 2**60}}),
        ("base_model", {"precision": "nf4"}),
        ("adapter", {"method": "ia3"}),
        ("training", {"gradient_checkpointing": True}),
    ],
)
def test_unsupported_settings_are_refused(table: dict[str, Any], section: str, change: Any) -> None:
    with pytest.raises(InvalidInputError):
        Task(table).update(**{section: change})


def test_a_csv_file_keeps_only_the_tasks_columns(table: dict[str, Any], tmp_path: Path) -> None:
    lines = [
        "MRN;Alter;LACTATE;ward;label;name",
        "1;70;NA;icu;Yes;Secret",
        "2;Secret;1;icu;no;",
        "3;5;1,5;;no;",
    ]
    (file := tmp_path / "export.csv").write_text("\n".join(lines))
    checked = check(table, file, "age=Alter")
    assert (checked.patients, checked.strata, len(checked.rejected)) == (["1"], [1], 2)
    assert checked.features["lactate"]["(missing)"] == 1
    assert "Secret" not in repr(vars(checked))
    for columns in ([], ["age=MRN"], ["age=Alter", "weight=name"]):
        with pytest.raises(InvalidInputError):
            check(table, file, *columns)


def test_a_query_reads_but_cannot_write(
    table: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(sqlite3.connect(tmp_path / "omop.db")) as database, database:
        database.execute("CREATE TABLE stays (person_id, age, lactate, ward, label)")
        database.executemany(
            "INSERT INTO stays VALUES (?, ?, ?, ?, ?)", [[*row.values()] for row in make_table(9)]
        )
    query = tmp_path / "stays.sql"
    for url, text in [("no://me:Secret@", "SELECT 1"), (f"sqlite:///{tmp_path}/omop.db", "DROP TABLE stays")]:
        monkeypatch.setenv(URL_VARIABLE, url)
        query.write_text(text)
        with pytest.raises(InvalidInputError) as error:
            check(table, query)
        assert "Secret" not in str(error.value)
    query.write_text("SELECT json_extract('{}', ward) FROM stays")
    with pytest.raises(InvalidInputError) as error:
        check(table, query)
    assert make_table(9)[0]["ward"] not in str(error.value)
    query.write_text("SELECT weight FROM stays")
    with pytest.raises(InvalidInputError, match="weight"):
        check(table, query)
    query.write_text("SELECT * FROM stays WHERE ward NOT LIKE '%:x%';")
    assert check(table, query) == check(table, write_rows(tmp_path / "same", make_table(9)))


def test_readings_become_series(tmp_path: Path) -> None:
    task = draft(tmp_path, "forecasting", make_series(20), "step_minutes=15", "context_length=1")
    readings = [
        ("01 08:16", 2),
        ("01 08:00", 1),
        ("01 08:44", 3),
        ("01 08:46", 5),
        ("09 08:00", 7),
        ("09 08:15", 8),
    ]
    rows = [{"person_id": 1, "at": f"2026-01-{time}", "mg": value} for time, value in readings]
    checked = check(
        task, write_rows(tmp_path / "long", [*rows, rows[0] | {"at": "?"}]), "values=mg", "time=at"
    )
    assert list_fields(checked) == [{"values": [1, 2, None, 4]}, {"values": [7, 8]}]
    assert [each.locations for each in checked.rejected.values()] == [["line 7"]]
    mixed = write_rows(tmp_path / "mixed", [row | {"measurement_concept_id": row["mg"] % 2} for row in rows])
    with pytest.raises(InvalidInputError):
        check(task, mixed, "values=mg", "time=at")


def test_a_window_never_sees_its_target(tmp_path: Path) -> None:
    task = draft(tmp_path, "forecasting", make_series(20), "context_length=2", "horizon=2")
    inputs, targets = load_kind(Task(task).spec.data, None).parse({"values": [0, 1, 2, 3, None, 5, 6]})
    assert (inputs[..., 0].tolist(), targets.tolist()) == ([[0, 1], [2, 3]], [3, 5])


def test_all_image_sources_give_the_same_pixels(tmp_path: Path) -> None:
    task = draft(tmp_path, "image-classification", make_images(20))
    kind, grey = (
        load_kind(Task(task).spec.data, None),
        np.linspace(0, 255, 144).astype(np.uint8).reshape(12, 12),
    )
    (folder := tmp_path / "images" / "normal").mkdir(parents=True)
    Image.fromarray(grey).save(folder / "grey.png")
    Image.fromarray(grey).convert("RGB").save(png := io.BytesIO(), "PNG")
    row = {"image": {"bytes": png.getvalue()}, "label": "normal"}
    pyarrow.parquet.write_table(pyarrow.Table.from_pylist([row]), tmp_path / "table")
    for path in (
        folder.parent,
        tmp_path / "table",
        write_rows(tmp_path / "lists", [row | {"image": grey.tolist()}]),
    ):
        (example,) = kind.encode(load_records(kind, path, {"pixels": "image"})).examples
        np.testing.assert_allclose(example.inputs[0] * 255, grey, atol=1e-3)
    with pytest.raises(InvalidInputError, match="metadata"):
        check(task, tmp_path, "pixels=image")
    (tmp_path / "outside.png").write_bytes(png.getvalue())
    (folder / "metadata.csv").write_text("file_name,label,mrn\ngrey.png,normal,7\n../../outside.png,normal,8")
    assert check(task, folder, "pixels=image").patients == ["7"]


@pytest.mark.parametrize("classes", [2, 4])
def test_classification_metrics_match_scikit_learn(classes: int) -> None:
    random = np.random.RandomState(0)
    is_label = np.eye(classes)[labels := random.randint(classes, size=200)]
    logits = torch.from_numpy(random.randn(200, classes) + is_label)
    risks, scored = logits.softmax(dim=1).numpy(), [1] if classes == 2 else list(range(classes))
    expected = {
        "auroc": sklearn.metrics.roc_auc_score(is_label[:, scored], risks[:, scored]),
        "auprc": sklearn.metrics.average_precision_score(is_label[:, scored], risks[:, scored]),
        "f1": sklearn.metrics.f1_score(labels, risks.argmax(axis=1), labels=scored, average="macro"),
        "accuracy": sklearn.metrics.accuracy_score(labels, risks.argmax(axis=1)),
    }
    if classes == 2:
        expected |= {
            "brier": sklearn.metrics.brier_score_loss(labels, risks[:, 1]),
            "oe_ratio": labels.sum() / risks[:, 1].sum(),
            "calibration_slope": LogisticRegression(C=1e12, tol=1e-9)
            .fit(np.diff(logits), labels)
            .coef_.item(),
        }
    assert metrics.compute_classification_metrics(logits, torch.from_numpy(labels)) == pytest.approx(expected)


def test_metrics_match_hand_calculations() -> None:
    logits, labels = torch.tensor([[0, -2.0], [0, 1]]), torch.tensor([0, 0])
    assert math.isnan(metrics.compute_classification_metrics(logits, labels)["auroc"])
    found = metrics.compute_regression_metrics(torch.tensor([11.0, 13, 0]), torch.tensor([10, 20, math.nan]))
    assert found == pytest.approx({"rmse": 5, "mae": 4, "mard": 0.225})
    # The first entity spans an untagged token, the second is cut short, and the third starts a new sentence.
    targets = torch.tensor([[1, -100, 2, 1, 2], [2, 0, 0, -100, -100]])
    predicted = torch.tensor([[1, 0, 2, 1, 0], [1, 0, 1, 1, 1]])
    found = metrics.compute_entity_metrics(predicted, targets, ["O", "B-X", "I-X"])
    assert found == pytest.approx({"precision": 2 / 4, "recall": 2 / 3, "f1": 4 / 7})


def test_no_column_of_a_task_can_be_mapped_to_an_identifier(table: dict[str, Any], tmp_path: Path) -> None:
    file = write_rows(tmp_path / "rows", [row | {"MRN": n} for n, row in enumerate(make_table(40))])
    for column in ("age=MRN", "age=LABEL"):
        with pytest.raises(InvalidInputError):
            check(table, file, column)


def test_codes_and_bands_stay_as_they_are_written(tmp_path: Path) -> None:
    codes, bands = ["038.0", "250.00", "401.9", "428", "428.0"], ["[50-60)", "[60-70)", "[70-80)"]
    rows = [{"age": bands[n % 3], "prior": codes[n // 7 % 5], "label": codes[n % 5]} for n in range(420)]
    options: dict[str, Any] = {"one_row_per_person": True, "dictionary": {"prior": {"type": "string"}}}
    data = (drafted := collegium.draft(rows, kind=TABLE, private=False, **options).settings)["data"]
    assert data["labels"] == data["dictionary"]["prior"]["categories"] == codes
    assert data["dictionary"]["age"]["categories"] == bands
    checked = check(drafted, write_rows(tmp_path / "rows", [*rows, rows[0] | {"label": "401.90"}]))
    assert [json.loads(line)["fields"] for line in checked.lines] == rows


def test_a_draft_describes_only_rows_that_have_an_outcome() -> None:
    rows = [
        {
            "patient_id": n,
            "age": None if label else 30 + n % 50,
            "crp": 1 + n % 11 if n % 3 else None,
            "label": label,
        }
        for n in range(300)
        for label in ("", "01"[n % 7 > 3])
    ]
    collegium.draft(rows, kind=TABLE, private=False, warn=(lines := list[str]()).append)
    assert re.findall(r"(\w+) +(\d+)% missing", "\n".join(lines)) == [("age", "100"), ("crp", "33")]
    assert any(line.startswith("warning: 'age'") for line in lines)


def test_a_draft_copes_with_an_ordinary_export(tmp_path: Path) -> None:
    rows = [
        {"eye": "LR"[n % 2], "germ": "NA" if n % 20 else "MRSA", "crp": n % 7 if n else 99999, "label": label}
        for n, label in enumerate(["1.0", "1", "0.0", "NA", 1] * 420)
    ]
    data = draft(tmp_path, TABLE, rows)["data"]
    assert data["labels"] == ["0", "1"]
    assert data["options"]["features"] == {"crp": {"mean": 3, "std": 2}}
    assert [data["dictionary"][name]["categories"] for name in ("eye", "germ")] == [["L", "R"], ["MRSA"]]
