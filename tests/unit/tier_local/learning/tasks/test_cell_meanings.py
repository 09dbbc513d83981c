"""Units, codes, dates and times keep their meaning in a draft and in a check."""

import datetime

import pytest

import collegium
from collegium import InvalidInputError, Task
from tier_local.common.errors import DictionaryError
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.times import choose_order, parse_time


def make_rows(**columns):
    rows = [{"mrn": 1000 + 17 * n, "age": 20 + n * 7 % 70, "died": n % 3 % 2} for n in range(240)]
    return [row | {name: make(n) for name, make in columns.items()} for n, row in enumerate(rows)]


def draft(rows):
    return collegium.draft(
        rows, kind="tabular-classification", label="died", private=False, warn=lambda _: None
    )


def test_a_draft_takes_no_date_or_code_for_a_quantity():
    rows = make_rows(
        admit_date=lambda n: 45_658 + n * n % 359,
        seen=lambda n: 45_658.25 + n * n % 359,
        rare_diagnosis=lambda n: f"{250 + n}.{n % 7}" if n % 30 else "V45.81",
        diagnosis=lambda n: f"{401 + n % 13}.9" if n % 30 else "V45.81",
        dose=lambda n: f"{n / 7:.1f} mg",
        urine_ml=lambda n: f"{1234.5 + 9.5 * n:,}".replace(",", "\xa0").replace(".", ","),
    )
    data = (task := draft(rows)).spec.data
    assert {name: data.dictionary[name].type for name in data.inputs} == {
        "age": "number",
        "diagnosis": "string",
        "urine_ml": "number",
    }
    assert task.check(rows).records[0].fields["urine_ml"] == 1234.5


def test_a_column_of_units_must_agree_with_itself_and_with_the_task():
    def measure(unit, value=lambda n: 4 + n % 50 / 10):
        return make_rows(glucose=value, glucose_unit=unit)

    task = draft(rows := measure(lambda n: ("mmol/L", "MMOL/l")[n % 2]))
    typed = measure(lambda _: None, lambda n: f"{4 + n % 50 / 10} mmol/l")
    assert [each.fields["glucose"] for each in task.check(typed).records] == [row["glucose"] for row in rows]
    with pytest.raises(InvalidInputError, match="2 different units"):
        task.check(measure(lambda n: "mmol/L" if n else "mg/dL"))
    with pytest.raises(DictionaryError, match="another unit"):
        task.check(measure(lambda _: "g/L"))


def test_a_units_concept_is_compared_with_the_tasks_unit():
    def measure(**unit):
        columns = {f"glucose_{name}": lambda _, cell=cell: cell for name, cell in unit.items()}
        return make_rows(glucose=lambda n: 4 + n % 50 / 10, **columns)

    task = draft(measure(unit_concept_id=8753))
    assert task.spec.data.dictionary["glucose"].unit == "mmol/L"
    for same in (measure(unit_concept_id=8753), measure(unit_concept_id=2000000001, unit="mmol/l")):
        assert len(task.check(same).records) == 240
    for other in (8840, 2000000001):
        with pytest.raises(DictionaryError, match="mmol/L"):
            task.check(measure(unit_concept_id=other))


def test_a_time_in_seconds_is_a_quantity():
    rows = make_rows(time=lambda n: 10_000 + 277 * n, wait_time=lambda n: 20_000 + n * n % 359 * 60)
    assert set(draft(rows).spec.data.inputs) == {"age", "time", "wait_time"}


def test_wards_and_amounts_are_no_units():
    columns = {
        "platelets": lambda n: 20 + n % 70,
        "platelets_units": lambda n: n % 4,
        "cost": lambda n: 100 + n % 60,
        "unit_cost": lambda n: 1.5 + n % 7,
        "icu": lambda n: n % 2,
        "icu_unit": lambda n: (None, "MICU", None, "SICU")[n % 4],
    }
    assert set(draft(make_rows(**columns)).spec.data.inputs) == {"age", *columns}
    with pytest.raises(InvalidInputError, match="2 different units"):
        draft(make_rows(urea=lambda n: 2 + n % 30, urea_unit=lambda n: 1 + n % 2))


def test_readings_of_one_concept_in_two_units_are_refused(tmp_path):
    rows = [
        {"person_id": n, "time": f"2026-01-05 {hour:02d}:00", "value_as_number": 90 + hour + n}
        | {"unit_concept_id": 8840 if hour else 0, "unit": ("MICU", "SICU")[n % 2]}
        for n in range(36)
        for hour in range(14)
    ]
    options = {"options": {"step_minutes": 60}, "private": False, "warn": lambda _: None}
    task = collegium.draft(rows, kind="forecasting", target="value_as_number", time="time", **options)
    with pytest.raises(InvalidInputError, match="different units"):
        task.check([*rows, rows[1] | {"value_as_number": 5.2, "unit_concept_id": 8753}])
    for unit in (8840, 8753):
        lines = ["person_id,time,value_as_number,unit_concept_id", f"1,2026-01-05,94,{unit}"]
        (tmp_path / str(unit)).write_text("\n".join(lines))
    with pytest.raises(InvalidInputError, match="another unit"):
        task.check([tmp_path / "8840", tmp_path / "8753"])


@pytest.mark.parametrize(
    "spelling",
    [
        *("%Y/%m/%d %H:%M", "%d %b %Y %H:%M", "%d.%m.%Y %H:%M:%S", "%d/%m/%Y %H:%M", "%m/%d/%Y %I:%M %p"),
        *("%B %d, %Y %H:%M", "%d%b%Y:%H:%M:%S", "%d-%b-%Y %H:%M +0000"),
    ],
)
def test_times_with_one_meaning_are_read(spelling):
    times = [datetime.datetime(2025, 1, day, 8 + day, 5, tzinfo=datetime.UTC) for day in (2, 13)]
    found = choose_order([parse_time(each.strftime(spelling)) for each in times])
    assert found == [each.timestamp() / 60 for each in times]


@pytest.mark.parametrize("times", [["01/02/2025", "03/02/2025"], ["13/01/2025", "01/14/2025"]])
def test_times_whose_order_of_day_and_month_is_unclear_are_refused(times):
    with pytest.raises(InvalidInputError, match="day or the month"):
        choose_order(list(map(parse_time, times)))


@pytest.mark.parametrize("time", ["08:00", "1/2/25", "31.02.2025", "2025/01/25 25:00", "5 Foo 2025", None])
def test_what_is_no_whole_time_is_rejected(time):
    with pytest.raises(InvalidRecordError):
        parse_time(time)


def test_a_mistyped_kind_is_named(tmp_path):
    draft(make_rows()).save(file := tmp_path / "task.TOML")
    assert Task.load(file).spec.data.kind == "tabular-classification"
    file.write_text(file.read_text().replace('"tabular-classification"', '"Tabular"'))
    with pytest.raises(InvalidInputError, match="data/kind"):
        Task.load(file)
