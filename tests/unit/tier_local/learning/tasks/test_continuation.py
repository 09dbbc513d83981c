"""A draft that starts from a run reads records as that run did."""

import json
from pathlib import Path
from typing import Any

import pytest

import collegium
from contracts.task.data import Data
from deploy.demo import random_llama
from tests.support.kind_data import Rows, make_table

SYSTEM = "Summarise the letter."
LETTERS = [{"mrn": n, "prompt": f"Seen on day {n}.", "completion": f"Day {n}."} for n in range(40)]
FINDINGS = [row | {"completion": json.dumps({"day": row["mrn"]})} for row in LETTERS]
NOTES = [{"mrn": n, "note": f"Seen on day {n}."} for n in range(40)]


def make_labelled(labels: str) -> Rows:
    return [{"mrn": n, "text": f"{n}?", "label": labels[n % len(labels)]} for n in range(60)]


class Drafts:
    def __init__(self, model: Path | None, folder: Path) -> None:
        self._model, self._run, self.said = model, folder / "run", list[str]()
        self._options: dict[str, Any] = {"private": False, "model_cache": folder / "cache"}

    def begin(self, rows: Rows, data: dict[str, Any], **options: Any) -> Data:
        options |= {"note": "note"} if "note" in rows[0] else {}
        task = collegium.draft(rows, self._model, **self._options | options).update(data=data)
        spec = task.build(self._run).spec
        collegium.Run.create(self._run, spec, model_cache=task.model_cache, columns=task.columns)
        return spec.data

    def resume(self, rows: Rows, **options: Any) -> collegium.Task:
        return collegium.draft(rows, start_from=self._run, warn=self.said.append, **self._options | options)

    @property
    def changes(self) -> str:
        return "".join(line for line in self.said if "earlier model" in line)


@pytest.fixture
def drafts(tmp_path: Path) -> Drafts:
    random_llama.write(tmp_path / "model")
    return Drafts(tmp_path / "model", tmp_path)


@pytest.mark.parametrize(
    ("rows", "edits"),
    [
        (LETTERS, {"system": SYSTEM, "template": "plain", "max_tokens": 90, "too_long": "cut"}),
        (FINDINGS, {"json_schema": {"type": "object", "properties": {"day": {"type": "number"}}}}),
        (
            make_labelled("ab"),
            {"system": "Triage.", "prompt": "Is {text} a or b?", "labels": ["b", "a"], "test_share": 0.3}
            | {"label_words": {"a": "yes", "b": "no"}, "stratum_weights": {"a": 0.9, "b": 0.1}},
        ),
        (NOTES, {"max_tokens": 32}),
    ],
    ids=["chat", "extraction", "choices", "text"],
)
def test_the_authors_settings_stay(drafts: Drafts, rows: Rows, edits: dict[str, Any]) -> None:
    earlier = drafts.begin(rows, edits)
    data, sample = drafts.resume(rows).spec.data, {"expected_tokens"}
    assert data.model_dump(exclude=sample) == earlier.model_dump(exclude=sample)
    assert not drafts.changes


def test_options_replace_them_and_are_reported(drafts: Drafts) -> None:
    drafts.begin(LETTERS, {"system": SYSTEM, "max_tokens": 90})
    data = drafts.resume(LETTERS, system="Be brief.", options={"max_tokens": 100}).spec.data
    assert (data.system, data.max_tokens) == ("Be brief.", 100)
    assert "data.system, data.max_tokens" in drafts.changes


def test_a_limit_that_would_drop_the_new_records_is_raised(drafts: Drafts) -> None:
    drafts.begin(rows := make_labelled("ab"), {"max_tokens": 8})
    task = drafts.resume(rows)
    assert len(task.check(rows).lines) == len(rows)
    assert "data.max_tokens" in drafts.changes


@pytest.mark.parametrize(("sample", "labels"), [("ab", "abc"), ("abcd", "abcd"), ("xy", "xy")])
def test_labels_are_added_but_not_lost(drafts: Drafts, sample: str, labels: str) -> None:
    drafts.begin(make_labelled("abc"), {})
    data = drafts.resume(make_labelled(sample)).spec.data
    assert data.labels == tuple(labels)
    assert ", ".join(labels) in data.prompt
    assert ("data.labels" in drafts.changes) == (labels != "abc")


@pytest.mark.parametrize(("first", "second"), [(NOTES, LETTERS), (make_labelled("ab"), LETTERS)])
def test_a_model_can_go_on_to_another_kind_of_task(drafts: Drafts, first: Rows, second: Rows) -> None:
    drafts.begin(first, {})
    assert drafts.resume(second).spec.data.kind == "chat"
    assert "data.kind" in drafts.changes


def test_columns_are_remembered_where_the_sample_has_them(drafts: Drafts) -> None:
    rows = [row | {"who": row["mrn"], "summary": f"Short {row['mrn']}."} for row in LETTERS]
    drafts.begin(rows, {}, completion="summary", patient="who")
    assert drafts.resume(rows).columns == {"completion": "summary", "patient": "who"}
    assert drafts.resume(rows, completion="completion").columns["completion"] == "completion"
    assert not drafts.resume(LETTERS).columns


def test_a_table_keeps_its_mix_of_labels(tmp_path: Path) -> None:
    drafts, rows = Drafts(None, tmp_path), make_table(100)
    earlier = drafts.begin(rows, {"stratum_weights": "equal"}, kind="tabular-classification")
    assert drafts.resume(rows).spec.data == earlier


@pytest.mark.parametrize("is_fitted", [False, True])
def test_only_a_fitted_a_gives_b_an_intercept(drafts: Drafts, is_fitted: bool) -> None:
    drafts.begin(rows := make_labelled("ab"), {}, private=is_fitted)
    assert drafts.resume(rows, private=True, freeze_a=True).spec.training.pools_intercepts == is_fitted
