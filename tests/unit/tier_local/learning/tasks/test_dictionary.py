"""The data dictionary: what a draft proposes, what a check refuses, and what a mapping translates."""

import random
import re
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

import collegium
from collegium import InvalidInputError, Task
from collegium.cli.main import app
from contracts.task.data import ChatData
from contracts.task.dictionary import Column
from tests.support.kind_data import Rows, make_follow_up, make_images, make_series, write_rows
from tier_local.common.errors import DictionaryError
from tier_local.learning.data.dictionary import CellReader
from tier_local.learning.data.mapping import ColumnMapping
from tier_local.learning.data.records import Record
from tier_local.learning.data.subgroups import assign_subgroups, list_subgroups
from tier_local.learning.tasks.check import load_records

TABLE = "tabular-classification"
Change = Callable[[dict[str, Any]], object]


def make_rows(count: int = 200, **changes: Change) -> Rows:
    generator = random.Random(count)
    rows = [
        {
            "mrn": n,
            "age": generator.randint(18, 89),
            "creatinine": round(generator.lognormvariate(0, 0.3), 2),
            "sex": generator.choice(["Female", "Male"]),
            "ward": generator.choice(["icu", "surgery", "medicine"]),
            "label": "Expired" if generator.random() < 0.2 else "Alive",
        }
        for n in range(count)
    ]
    return change(rows, **changes)


def change(rows: Rows, **changes: Change) -> Rows:
    return [row | {name: make(row) for name, make in changes.items()} for row in rows]


def draft(rows: Rows, kind: str = TABLE, **options: Any) -> tuple[Task, str]:
    messages: list[str] = []
    task = collegium.draft(rows, kind=kind, private=False, warn=messages.append, **options)
    return task, "\n".join(each for each in messages if each.startswith("warning"))


@pytest.fixture(scope="module")
def task() -> Task:
    return draft(make_rows())[0]


def test_a_draft_reads_a_raw_export_and_names_every_guess() -> None:
    raw: dict[str, Change] = {
        "age": lambda row: "> 89" if row["mrn"] < 12 else row["age"],
        "potassium": lambda row: f"4,{row['mrn'] % 10}",
        "platelets": lambda row: f"{1200 - row['mrn'] % 50 * 17.5:,}",
        "ph": lambda row: 7 + row["age"] / 200 if row["mrn"] % 4 == 1 else -1,
        "pulse": lambda row: 40 + row["age"] if row["mrn"] % 9 else 999,
        "crp": lambda row: row["age"] if row["mrn"] % 3 else "haemolysed",
        "race_concept_id": lambda row: (0, 8516, 8527)[row["mrn"] % 3],
        "origin": lambda row: (38003563, 38003564)[row["mrn"] % 2],
    }
    task, warnings = draft(rows := make_rows(**raw))
    assert all(repr(name) in warnings for name in [*raw, "label"])
    records = task.check(rows).records
    assert len(records) == len(rows)
    assert [records[0].fields[name] for name in raw] == [89, 4, 1200, None, None, None, "0", "38003563"]
    assert 7 < task.settings["data"]["options"]["features"]["ph"]["mean"] < 8


def test_scales_with_a_sign_or_a_nine_keep_their_values() -> None:
    rows = make_rows(
        rass=lambda row: row["mrn"] % 10 - 5,
        trend=lambda row: row["mrn"] % 3 - 1,
        pain=lambda row: row["mrn"] % 10,
        saturation=lambda row: 99 - row["mrn"] % 8,
    )
    assert not any(None in each.fields.values() for each in draft(rows)[0].check(rows).records)


def test_columns_that_give_away_the_outcome_or_the_site_stay_only_on_request() -> None:
    unfit: dict[str, Change] = {
        "went_to": lambda row: "Death" if row["label"] == "Expired" else row["ward"],
        "score": lambda row: None if row["label"] == "Expired" else row["creatinine"],
        "later": lambda row: int(row["label"] == "Expired" or row["mrn"] % 8 == 0),
        "days": lambda row: row["mrn"] % 14 if row["label"] == "Expired" else row["age"],
        "HOSPNUM": lambda row: row["mrn"] % 4,
        "area": lambda row: "NS"[row["mrn"] % 2],
        "part": lambda row: "train" if row["mrn"] % 3 else "test",
    }
    for inputs, options in (
        (("age", "creatinine", "sex", "ward"), {}),
        (tuple(unfit), {"inputs": list(unfit)}),
    ):
        task, warnings = draft(make_rows(**unfit), **options)
        assert task.spec.data.inputs == inputs
        assert all(repr(name) in warnings for name in unfit)


def test_a_second_time_is_no_input_of_a_survival_model() -> None:
    rows = change(make_follow_up(200), months=lambda row: round(row["duration"] / 30, 1))
    assert draft(rows, "tabular-survival")[0].spec.data.inputs == ("score", "sex")


@pytest.mark.parametrize("name", ["time", "futime", "OS_MONTHS"])
def test_a_classifiers_draft_doubts_a_time_of_follow_up(name: str) -> None:
    assert repr(name) in draft(make_rows(**{name: lambda row: 3 * row["age"]}))[1]


@pytest.mark.parametrize("blank", ["", None])
@pytest.mark.parametrize(
    ("kind", "name", "no"), [(TABLE, "label", "Alive"), ("tabular-survival", "event", 0)]
)
def test_an_outcome_that_is_blank_for_no_needs_a_mapping(
    kind: str, name: str, no: object, blank: str | None
) -> None:
    task, _ = draft(rows := make_rows() if kind == TABLE else make_follow_up(200), kind)
    own = change(rows, **{name: lambda row: blank if row[name] == no else row[name]})
    with pytest.raises(DictionaryError, match=name):
        task.check(own)
    assert task.check(own, mapping={name: {"values": {"": no}}}).lines == task.check(rows).lines
    assert len(task.check(own, mapping={"max_left_out": 1, name: {"confirmed": True}}).lines) < len(rows)
    assert task.check(rows[:100] + own[100:], mapping={"max_left_out": 1}).lines


def test_the_users_choices_replace_the_guesses(tmp_path: Path) -> None:
    (known := tmp_path / "known.toml").write_text('pain.type = "string"\ncreatinine.unit = "mg/dL"')
    file, out = (
        write_rows(tmp_path / "rows", make_rows(pain=lambda row: row["mrn"] % 3)),
        tmp_path / "task.toml",
    )
    options = f"--dictionary {known} --positive-label alive --subgroup sex --subgroup age=65 --no-private"
    CliRunner().invoke(app, f"draft {file} --kind {TABLE} --out {out} {options}")
    data = Task.load(out).spec.data
    assert (data.labels[1], data.dictionary["pain"].categories) == ("Alive", ("0", "1", "2"))
    assert list_subgroups(data) == {"age": ("< 65", "≥ 65"), "sex": ("Female", "Male")}
    assert "mg/dL" in " ".join(map(str, data.dictionary.values()))


@pytest.mark.parametrize(
    "options",
    [
        {"positive_label": "Dead"},
        {"dictionary": {"weight": {"unit": "kg"}}},
        {"dictionary": {"age": {"units": "years"}}},
        {"options": {"features": {"sex": {"categories": ["Female"]}}}},
        {"subgroups": ["label"]},
        {"subgroups": ["mrn"]},
        {"subgroups": ["creatinine"]},
        {"subgroups": {"age": [80, 65]}},
        {"subgroups": {"sex": [1]}},
        {"subgroups": {"sex": ["F", "M"]}},
    ],
)
def test_a_choice_that_cannot_apply_is_refused(options: dict[str, Any]) -> None:
    with pytest.raises(InvalidInputError):
        draft(make_rows(), **options)


def test_all_contradictions_are_named_at_once_and_a_mapping_resolves_them(task: Task) -> None:
    own: dict[str, Change] = {
        "age": lambda row: f"{row['age']},0",
        "creatinine": lambda row: row["creatinine"] * 88.4,
        "sex": lambda row: {"Female": "Secret", "Male": "male"}[row["sex"]],
        "label": lambda row: row["label"].replace("Expired", "Secret"),
    }
    with pytest.raises(DictionaryError) as error:
        task.check(make_rows(60, **own))
    assert re.findall(r"\n  (\w+):", str(error.value)) == list(own)
    assert "Secret" not in str(error.value)
    mapping = {
        "age": {"decimalChar": ","},
        "creatinine": {"factor": 1 / 88.4},
        "sex": {"values": {"Secret": "Female"}},
        "label": {"values": {"Secret": "Expired"}},
    }
    assert task.check(make_rows(60, **own), mapping=mapping).lines == task.check(make_rows(60)).lines


@pytest.mark.parametrize("factor", [1 / 88.4, 0.1, 10])
def test_another_unit_is_found_within_the_range_and_at_one_of_many_sites(task: Task, factor: float) -> None:
    other = make_rows(15, site=lambda _: "b", creatinine=lambda row: factor * row["creatinine"])
    rows = make_rows(site=lambda _: "a") + other
    with pytest.raises(DictionaryError, match="creatinine at site b"):
        task.check(rows, {"site": "site"})
    assert task.check(rows, {"site": "site"}, mapping={"creatinine": {"confirmed": True}})


def test_a_sites_own_missing_code_is_found_within_the_range(task: Task) -> None:
    task = task.update(data={"dictionary": {"age": {"constraints": {"maximum": 1000}}}})
    rows = make_rows(age=lambda row: row["age"] if row["mrn"] % 5 else 999)
    with pytest.raises(DictionaryError, match="age: 999"):
        task.check(rows)
    assert task.check(rows, mapping={"age": {"missingValues": ["999"]}}).features["age"]["(missing)"] == 40


def test_zeros_for_missing_values_are_named_and_hide_no_other_unit() -> None:
    rows = make_rows(chol=lambda row: 150 + row["age"] if row["mrn"] % 5 else 0)
    task, _ = draft(rows)
    for own in (rows, change(rows, chol=lambda _: 0)):
        (warning,) = task.check(own).warnings
        assert warning.startswith("chol: 0 ")
    with pytest.raises(DictionaryError, match="chol"):
        task.check(change(rows, chol=lambda row: row["chol"] / 38.67))


def test_another_unit_in_a_fifth_of_the_rows_gets_a_warning(task: Task) -> None:
    rows = make_rows(creatinine=lambda row: row["creatinine"] / (1 if row["mrn"] % 5 else 88.4))
    assert task.check(rows).warnings


def test_patients_are_counted_only_in_bins_that_the_dictionary_allows() -> None:
    rows = make_rows(smokes=lambda row: int(row["mrn"] < 50), stays=lambda row: (row["mrn"] % 4) ** 2)
    task, _ = draft(rows)
    bins, counts = task.load_kind().list_bins(), task.check(rows).features["smokes"]
    assert bins["smokes"] == ["0", "1", "(missing)"]
    assert (counts["0"], counts["1"]) == (150, 50)
    assert not any("-" in name for name in bins["stays"])


def test_a_typo_and_a_childrens_hospital_get_only_warnings(task: Task) -> None:
    rows = make_rows(
        60,
        age=lambda row: row["age"] / 12,
        creatinine=lambda row: row["creatinine"] / 3,
        ward=lambda _: "picu",
    )
    rows[0]["creatinine"] = 1040
    checked = task.check(rows)
    assert len(checked.lines) == 59
    assert {each.partition(":")[0] for each in checked.warnings} == {"age", "creatinine", "ward"}
    with pytest.raises(DictionaryError):
        task.update(data={"dictionary": {"ward": {"allowOther": False}}}).check(rows)


@pytest.mark.parametrize(
    "mapping",
    [
        {"weight": {"factor": 2}},
        {"age": {"faktor": 2}},
        {"age": {"unit": "months"}},
        {"age": "ALTER"},
        {"sex": {"factor": 2}},
        {"sex": {"values": {"w": "Woman"}}},
        {"label": {"absent": True}},
    ],
)
def test_a_mapping_that_cannot_apply_is_refused(task: Task, mapping: dict[str, Any]) -> None:
    with pytest.raises(InvalidInputError, match="mapping"):
        task.check(make_rows(20), mapping=mapping)


def test_series_follow_the_dictionary_as_lists_and_as_readings() -> None:
    lists = change(
        make_series(40), values=lambda row: [row["values"][0], -1, *row["values"][2:]], sex=lambda _: "F"
    )
    readings = [
        row | {"at": f"2026-01-01 08:{step:02}", "values": str(value).replace(".", ",")}
        for row in lists
        for step, value in enumerate(row["values"])
    ]
    options = {"options": {"step_minutes": 1}, "subgroups": {"sex": ["F", "M"]}}
    task, _ = draft(lists, "forecasting", **options)
    records = task.check(lists).records
    assert records[0].fields["values"][1] is None
    assert draft(readings, "forecasting", time="at", **options)[0].check(readings).records == records
    molar = change(make_series(20), values=lambda row: [each / 18 for each in row["values"]])
    with pytest.raises(DictionaryError):
        task.check(molar, mapping={"sex": {"absent": True}})
    assert not task.check(molar, mapping={"sex": {"absent": True}, "values": {"factor": 18}}).warnings


def test_an_image_task_maps_its_labels_and_has_subgroups_that_are_no_input() -> None:
    rows = [row | {"mrn": n, "sex": "FM"[n % 2], "age": 50 + n} for n, row in enumerate(make_images(30))]
    task, _ = draft(rows, "image-classification", subgroups={"sex": None, "age": [51]})
    data, own = task.spec.data, change(rows, finding=lambda row: row["label"][::-1], label=lambda _: None)
    own[2] |= {"sex": "X", "age": None}
    mapping = {"label": {"name": "finding", "values": {each[::-1]: each for each in data.labels}}}
    records = task.check(own, mapping=mapping).records
    assert [assign_subgroups(data, each) for each in records[:3]] == [
        {"age": "< 51", "sex": "F"},
        {"age": "≥ 51", "sex": "M"},
        {},
    ]
    assert [each.fields for each in records] == [
        each.fields for each in load_records(task.load_kind(), make_images(30))
    ]
    assert assign_subgroups(data, Record((), 0, fields={"age": "old", "sex": []})) == {}
    with pytest.raises(InvalidInputError, match="'age', 'sex'"):
        task.check(make_images(30))


def test_the_subgroups_of_a_chat_task_are_its_strata() -> None:
    assert assign_subgroups(ChatData(kind="chat", max_tokens=8, strata=("a", "b")), Record((), 1)) == {
        "stratum": "b"
    }
    assert list_subgroups(ChatData(kind="chat", max_tokens=8)) == {}


def test_the_guides_files_fit_together() -> None:
    page = (Path(__file__).parents[5] / "docs/how-to/study.md").read_text()
    settings, _, mapping = map(tomllib.loads, re.findall(r"```toml\n(.*?)```", page, re.DOTALL))
    task, _ = draft(make_rows(status=lambda row: row["label"]), target="status", inputs="age,creatinine,sex")
    row = {"PATNR": 7, "ALTER": "> 89", "KREA": "100,0", "sex": "w", "status": "verstorben"}
    (record,) = task.update(**settings).check([row], mapping=mapping).records
    assert record.fields == {"age": 90, "creatinine": 1.131, "sex": "Female", "status": "Expired"}


def test_a_missing_code_of_the_task_can_be_a_measurement_in_the_sites_unit() -> None:
    column = Column(type="number", missingValues=("99", "-1", "9999"), typical=(0.5, 4.0))
    cells = ["99", 99, "-1", 9999]
    assert list(map(CellReader("creatinine", column).convert, cells)) == [None] * 4
    in_micromoles = CellReader("creatinine", column, ColumnMapping(factor=0.01))
    assert list(map(in_micromoles.convert, cells)) == [0.99, 0.99, None, None]
