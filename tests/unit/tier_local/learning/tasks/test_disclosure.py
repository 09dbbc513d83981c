"""A draft, which every network reads, publishes nothing about a person, and is private by default."""

import json
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from typer.testing import CliRunner

import collegium
from collegium import InvalidInputError, Task
from collegium.cli.main import app
from contracts.task.draft import WAIVER_NOTICE, Draft
from deploy.demo import random_llama
from tests.support.kind_data import Rows, make_images, make_series, make_stays, make_table, write_rows
from tier_local.extras.kinds.tabular import ClassificationOptions, TabularClassification
from tier_local.learning.data.identifier_columns import explain_identifier_name
from tier_local.learning.kinds.features import Scale

TABLE, INPUTS = "tabular-classification", ["age", "lactate", "ward"]
PATIENTS = make_table(60)


def draft(rows: Rows, kind: str | None = TABLE, **options: Any) -> Task:
    return collegium.draft(rows, kind=kind, **{"private": False} | options)


def make_visits(visits: int = 12, **columns: Callable[[int], object]) -> Rows:
    """Return several rows for each patient, with more columns that are functions of the patient's number."""
    rows = [row | {name: make(n) for name, make in columns.items()} for n, row in enumerate(PATIENTS)]
    return [row | {"lactate": (n * visit) % 31 / 10} for visit in range(visits) for n, row in enumerate(rows)]


def drop_patient(rows: Rows) -> Rows:
    return [{name: value for name, value in row.items() if name != "patient_id"} for row in rows]


def format_nhs_number(n: int) -> str:
    return random.Random(n).choice(["999 000 {:04}", "999-000-{:04}", "999000{:04}"]).format(n)


@pytest.fixture(scope="module")
def language(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    folder = tmp_path_factory.mktemp("language")
    random_llama.write(folder / "model")
    return {"kind": None, "model": folder / "model", "model_cache": folder / "cache"}


def test_the_patients_must_be_known(language: dict[str, Any]) -> None:
    texts = [{"text": f"{n}?", "label": "ab"[n % 2]} for n in range(40)]
    for rows, options in ((drop_patient(PATIENTS), {}), (texts, language)):
        with pytest.raises(InvalidInputError, match="--one-row-per-person"):
            draft(rows, **options)
        assert (
            draft(rows, one_row_per_person=True, private=True, **options).settings["privacy"]["unit"]
            == "record"
        )
    with pytest.raises(InvalidInputError, match="10 patients"):
        draft([row for row in PATIENTS[20:29] for _ in range(20)])


@pytest.mark.parametrize(
    ("rows", "column"),
    [
        (make_visits(2), "patient_id"),
        (drop_patient(make_visits(2, patient_name=lambda n: f"Testperson Number{n}")), "patient_name"),
        (
            [
                row | {"NHS No.": number}
                for row, number in zip(
                    drop_patient(PATIENTS), [*map(format_nhs_number, range(59)), "9990000007.0"], strict=True
                )
            ],
            "NHS No.",
        ),
    ],
)
def test_one_row_per_person_is_refused_if_a_person_recurs(rows: Rows, column: str) -> None:
    with pytest.raises(InvalidInputError, match=f"patient={column}"):
        draft(rows, one_row_per_person=True)


def test_a_patient_column_that_numbers_the_visits_is_refused() -> None:
    rows = [row | {"visit": n} for n, row in enumerate(make_visits())]
    with pytest.raises(InvalidInputError, match="patient=patient_id"):
        draft(rows, patient="visit")


def test_names_stay_out_even_after_a_false_statement_that_nothing_contradicts() -> None:
    rows = drop_patient(make_visits(a=lambda n: f"Testperson {n}", b=format_nhs_number))
    assert draft(rows, one_row_per_person=True).spec.data.inputs == tuple(INPUTS)


def test_identifiers_are_left_out_under_any_header() -> None:
    identifiers: dict[str, Callable[[int], object]] = {
        "name_a": lambda n: f"Testperson {n}",
        "family": lambda n: f"Testfamily{n // 8}",
        "reach": lambda n: f"home{n % 2}@example.org",
        "call": lambda n: f"+44 20 7946 000{n % 3}",
        "since": lambda n: f"1950-01-0{1 + n % 3}",
        "code": format_nhs_number,
        "serial": lambda n: 500 + n,
        "drawn": lambda n: 1000 + n * 7919 % 9000,
        "is_Testperson": lambda n: int(n == 3),
        "note": lambda n: 7.25 if n == 3 else None,
        "Surname": lambda n: f"Testfamily{n % 2}",
        "hadm_id": lambda n: n % 2,
    }
    messages: list[str] = []
    task = draft(make_visits(**identifiers), warn=messages.append)
    assert task.settings["data"]["inputs"] == INPUTS
    assert "Test" not in repr(task)
    assert all(repr(name) in "".join(messages) for name in identifiers)


def test_headers_of_identifiers_are_told_from_clinical_ones() -> None:
    identifiers = (
        "Name firstName PATIENT_NAME Nachname nhs_number MRN2 insurance-no E-Mail phone_1 DOB Straße"
    )
    clinical = "diagnosis_name birth_weight insurance nhs_trust mobile patient_age race_concept_id pid chi pt"
    assert all(map(explain_identifier_name, identifiers.split()))
    assert not any(map(explain_identifier_name, clinical.split()))


def test_an_identifier_is_an_input_only_if_the_user_describes_it() -> None:
    rows, scale = make_visits(2, cost=lambda n: 20_000 + n * 977), {"mean": 1.0, "std": 2.0}
    with pytest.raises(InvalidInputError, match="features="):
        draft(rows, inputs=["age", "cost"])
    task = draft(rows, options={"features": {"cost": scale}})
    assert task.copied_values["data.options.features.cost"] == scale
    with pytest.raises(InvalidInputError, match="surname"):
        draft(make_visits(2, surname=lambda n: "ab"[n % 2]), label="surname")


def test_a_value_needs_ten_patients_however_many_rows_they_have(language: dict[str, Any]) -> None:
    def draft_with(patients: int, value: str) -> list[str]:
        # One identifier in three spellings.
        rare = [
            PATIENTS[0] | {"patient_id": spelling.format(n), "ward": value, "label": value}
            for n in range(1, patients + 1)
            for spelling in ("{}", "00{}", "Patient/{}")
        ]
        rows = make_visits(6) + rare
        texts = [{"mrn": row["patient_id"], "text": "?", "label": row["label"]} for row in rows]
        chats = [row | {"label": f"{n}", "stratum": row["label"]} for n, row in enumerate(texts)]
        return [repr(each) for each in (draft(rows), draft(texts, **language), draft(chats, **language))]

    assert all("Rare" in each for each in draft_with(10, "Rare"))
    assert not any("Rare" in each for each in draft_with(9, "Rare") + draft_with(10, "See Mrs Rare"))


def test_one_patients_outlier_and_many_rows_do_not_show(language: dict[str, Any]) -> None:
    def make_samples(size: int) -> list[tuple[Rows, dict[str, Any]]]:
        first, *others = make_stays(60)
        texts = [{"mrn": n, "prompt": "a" * (n or 3 * size), "completion": f"{n}"} for n in range(60)]
        series = {"subject": "long", "values": [4 * size] * (10 * size)}
        image = {"pixels": [[[0, 0, 0]] * (size // 4)] * (size // 4), "label": "normal"}
        return [
            ([*[PATIENTS[0] | {"age": size + 100}] * size, *PATIENTS[1:]], {}),
            ([first | {"label": size / 2}, *others], {"kind": "tabular-regression"}),
            ([*[texts[0]] * size, *texts[1:]], language),
            ([series, *make_series(60)], {"kind": "forecasting"}),
            ([image, *make_images(30)], {"kind": "image-classification", "one_row_per_person": True}),
        ]

    for (rows, options), (more_extreme, _) in zip(make_samples(100), make_samples(160), strict=True):
        assert draft(rows, **options).copied_values == draft(more_extreme, **options).copied_values


@pytest.mark.parametrize("patients", range(10, 22))
def test_a_scale_of_few_patients_is_not_that_of_the_middle_one(patients: int) -> None:
    ages = np.linspace(20, 90, patients)
    ages[patients // 2 - 1 : patients // 2 + 1] = 53.37, 53.38
    scale = Scale.fit(ages)
    assert (scale.mean, scale.std) == pytest.approx((ages.mean(), ages.std()), abs=0.6)
    assert Scale.fit([*ages[:-1], 250]) == Scale.fit([*ages[:-1], 300])


def test_a_scale_is_a_single_value_only_if_ten_patients_share_it() -> None:
    assert Scale.fit([7.3] * 9 + [1, 20]) == Scale(mean=0, std=1)
    assert Scale.fit([7.3] * 10 + [1, 20]) == Scale(mean=7.3, std=1)


def test_the_image_size_is_not_that_of_one_patient() -> None:
    rows = [{"pixels": [[n] * (21 + n)] * (21 + n), "label": "ab"[n % 2]} for n in range(20)]
    task = draft(rows, kind="image-classification", one_row_per_person=True)
    assert task.copied_values["data.options.image_size"] == 24


def test_a_kind_cannot_copy_a_rare_value(monkeypatch: pytest.MonkeyPatch) -> None:
    def calibrate(data: Any, rows: Rows, model_folder: None) -> dict[str, Any]:
        return {"wards": sorted({row["ward"] for row in rows})}

    class Options(ClassificationOptions):
        wards: list[str]

    monkeypatch.setattr(TabularClassification, "options_type", Options)
    monkeypatch.setattr(TabularClassification, "calibrate", calibrate)
    assert draft(PATIENTS, inputs="ward")
    with pytest.raises(InvalidInputError, match="list_shared"):
        draft([PATIENTS[0] | {"ward": "Rare"}, *PATIENTS[1:]], inputs="ward")


def test_the_command_shows_what_it_copied_and_is_private_by_default(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Calibrating the noise takes seconds.
    monkeypatch.setattr("tier_local.learning.tasks.task.calibrate", lambda privacy: privacy)
    file = write_rows(tmp_path / "rows.jsonl", PATIENTS)
    for flags in ([], ["--no-private"]):
        out = tmp_path / f"{len(flags)}.toml"
        result = CliRunner().invoke(app, ["draft", str(file), "--kind", TABLE, "--out", str(out), *flags])
        settings = Task.load(out).settings
        data = settings["data"]
        copied = [
            data["inputs"],
            data["labels"],
            data["expected_shares"],
            *data["dictionary"].values(),
            *data["options"]["features"].values(),
        ]
        assert all(json.dumps(value) in result.output for value in copied)
        assert (WAIVER_NOTICE in result.output) == (WAIVER_NOTICE in out.read_text()) == bool(flags)
        privacy = settings.get("privacy", {})
        assert (privacy.get("epsilon"), privacy.get("unit")) == ((None, None) if flags else (8, "patient"))


def test_a_language_model_gets_noise_unless_the_author_opts_out(language: dict[str, Any]) -> None:
    rows, messages = [{"mrn": n, "text": f"{n}?", "label": "ab"[n % 2]} for n in range(40)], list[str]()
    assert "privacy" not in draft(rows, private=False, warn=messages.append, **language).settings
    assert WAIVER_NOTICE in "".join(messages)
    for options, is_frozen in (({"private": None}, True), ({"private": True, "blocks": 1}, False)):
        spec = Draft.parse(draft(rows, **options, **language).settings).to_spec()
        assert (spec.privacy.epsilon, spec.shares_noise, spec.is_calibrated) == (8, True, True)
        assert spec.adapter.freeze_a == is_frozen
    with pytest.raises(InvalidInputError, match="--no-private"):
        draft(rows, private=None, blocks=1, **language)
    with pytest.raises(InvalidInputError, match="conflicts"):
        draft(rows, private=False, epsilon=3, **language)


@pytest.mark.parametrize(
    ("column", "options", "is_embedded"),
    [
        ("text", {}, True),
        ("note", {"prompt": "note"}, True),
        ("question", {}, False),
        ("text", {"system": "Is it urgent?"}, False),
        ("text", {"private": False}, False),
    ],
)
def test_the_last_layer_classifies_a_summary_of_a_bare_text(
    column: str, options: dict[str, Any], is_embedded: bool, language: dict[str, Any]
) -> None:
    rows = [{"mrn": n, column: f"{n}?", "label": "ab"[n % 2]} for n in range(40)]
    data = Draft.parse(draft(rows, **{"private": None} | options, **language).settings).to_spec().data
    assert (data.template == "raw") == is_embedded


def test_a_continued_classifier_keeps_its_prompt(language: dict[str, Any], tmp_path: Path) -> None:
    rows = [{"mrn": n, "text": f"{n}?", "label": "ab"[n % 2]} for n in range(40)]
    first = draft(rows, private=False, freeze_a=True, **language)
    second = draft(rows, private=False, start_from=first.build(tmp_path).folder, **language)
    assert second.settings["data"]["template"] == "raw"
    assert second.settings["data"]["prompt"] == first.settings["data"]["prompt"]
