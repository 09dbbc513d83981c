"""Completions that are JSON, from the file to the export."""

import json
from pathlib import Path
from typing import Any

import pytest

import collegium
from tests.integration.tier_local.learning.kinds.language.test_serving import TEXTS, train
from tests.integration.tier_local.learning.training.test_saved_adapter import save_base
from tests.support.kind_tasks import run as run_command
from tier_local.common.errors import InvalidInputError


def draft(folder: Path, rows: list[dict[str, Any]], **options: Any) -> collegium.Task:
    options |= {"private": False, "one_row_per_person": True, "model_cache": folder / "cache"}
    collegium.draft(rows, save_base(folder / "base"), **options).save(folder / "task.toml")
    return collegium.Task.load(folder / "task.toml", folder / "cache")


def list_completions(task: collegium.Task, rows: list[dict[str, Any]], **options: Any) -> list[str]:
    return [record.messages[-1].content for record in task.check(rows, **options).records]


def test_a_draft_proposes_a_schema_that_the_check_enforces(tmp_path: Path) -> None:
    outputs = [{"mg": at, "drugs": [{"text": "x"}] * (at % 2)} for at in range(30)] + [{"mg": 1, "Smith": 1}]
    warnings: list[str] = []
    rows = [{"input": f"Note {at}", "output": each} for at, each in enumerate(outputs)]
    task = draft(tmp_path, rows, warn=warnings.append)
    assert "Smith" not in (tmp_path / "task.toml").read_text() + "".join(warnings)
    assert any("/required" in each for each in warnings)

    forms = [{"mg": 5.0, "drugs": []}, '{ "mg": 5, "drugs": [] }', "{'mg': 5, 'drugs': []}"]
    wrong = [{"mg": "Smith", "drugs": []}, "Smith"]
    rows = [{"input": f"Note {at}", "output": each} for at, each in enumerate(forms + wrong)]
    assert list_completions(task, rows) == ['{"drugs":[],"mg":5}'] * 3
    assert "Smith" not in str(task.check(rows))


@pytest.mark.parametrize("output", [["O", "B", "O"], [], {}, [{"role": "patient", "text": "he"}]])
def test_a_list_or_an_empty_value_is_learnt_whole(tmp_path: Path, output: Any) -> None:
    rows = [{"input": f"Note {at}", "output": output} for at in range(12)]
    assert json.loads(list_completions(draft(tmp_path, rows), rows)[0]) == output


def test_a_named_column_is_learnt_as_reasoning(tmp_path: Path) -> None:
    rows = [{"Question": f"Why {at}?", "CoT": "Since.", "Response": {"n": at}} for at in range(12)]
    task = draft(tmp_path, rows, columns={"reasoning": "CoT"})
    assert task.spec.data.reasoning
    assert list_completions(task, rows)[0] == '<think>\nSince.\n</think>\n\n{"n":0}'


def test_control_tokens_in_records_are_counted_and_rendered_chats_refused(tmp_path: Path) -> None:
    plain = [{"text": f"Note {at}"} for at in range(12)]
    rendered = [{"text": f"<|im_start|>user\n{at}<|im_end|>"} for at in range(12)]
    with pytest.raises(InvalidInputError, match="control token"):
        draft(tmp_path, rendered)
    task = draft(tmp_path, plain)
    with pytest.raises(InvalidInputError, match="control token"):
        task.check(rendered)
    assert not task.check(plain).warnings
    assert "2 of 14" in task.check(plain + rendered[:2]).warnings[0]


@pytest.mark.slow
def test_a_trained_model_is_scored_by_field_and_exported_with_its_schema(tmp_path: Path) -> None:
    schema = {"type": "object", "properties": {"a": {"type": "number"}, "b": {"type": "number"}}}
    run = train(tmp_path, ['{"a":1,"b":3}'] * 3, kind="chat", json_schema=schema)
    references = [{"b": 3, "a": 1}, {"a": 1, "b": 30}, {"a": 1, "b": 30}]
    rows = [{"prompt": text, "completion": each} for text, each in zip(TEXTS, references, strict=True)]
    metrics = run.evaluate(rows).models["federated"]
    found = {name: metrics[name].value for name in ("valid_json", "f1", "a.f1", "b.f1")}
    assert found == pytest.approx({"valid_json": 1, "f1": 2 / 3, "a.f1": 1, "b.f1": 1 / 3})
    assert (
        json.loads((run.export(tmp_path / "model", merged=True) / "json_schema.json").read_text()) == schema
    )


def test_null_is_a_completion_only_if_the_schema_allows_it(tmp_path: Path) -> None:
    rows: list[dict[str, Any]] = [{"input": f"Note {at}", "output": {"n": at}} for at in range(12)]
    task, rows = draft(tmp_path, rows), [rows[0], {"input": "Note", "output": None}, {"input": "Note"}]
    assert list_completions(task, rows) == ['{"n":0}']
    task = task.update(data={"json_schema": {"type": ["object", "null"]}})
    assert list_completions(task, rows) == ['{"n":0}', "null"]


def test_a_draft_names_all_that_is_missing_before_it_fetches_a_model(tmp_path: Path) -> None:
    rows = [{"Frage": f"Why {at}?", "Antwort": "So."} for at in range(12)]
    with pytest.raises(InvalidInputError, match=r"(?s)Frage, Antwort.*--one-row-per-person"):
        collegium.draft(rows, "nobody/no-such-model", model_cache=tmp_path)


def test_a_draft_takes_an_instruction_and_a_precision(tmp_path: Path) -> None:
    rows = [{"input": f"Note {at}", "output": f"Summary {at}"} for at in range(12)]
    spec = draft(tmp_path, rows, system="Summarize.", precision="float16").spec
    assert (spec.data.system, spec.base_model.precision) == ("Summarize.", "float16")


def test_any_other_difference_from_the_stock_tokenizer_is_counted(tmp_path: Path) -> None:
    rows = [{"input": f"Note {at}", "output": f"Summary {at}"} for at in range(12)]
    (warning,) = draft(tmp_path, rows).check([*rows, {"input": "a\ufdd0b", "output": "c"}]).warnings
    assert "1 of 13" in warning


@pytest.mark.slow
def test_a_validation_and_its_report_have_each_field(tmp_path: Path) -> None:
    rows = [{"input": f"Note {at}", "output": {"Dose <mg>": at % 2}} for at in range(300)]
    draft(tmp_path, rows[:100])
    (tmp_path / "rows.jsonl").write_text("\n".join(map(json.dumps, rows)))
    options = ["--set=training.learning_rate=0.01", "--set=rounds=1", f"--model-cache={tmp_path / 'cache'}"]
    run_command(
        "simulate", tmp_path / "task.toml", tmp_path / "rows.jsonl", "--out", tmp_path / "run", *options
    )
    run = collegium.Run.load(tmp_path / "run", tmp_path / "cache")
    assert (run.spec.training.learning_rate, len(run.rounds)) == (0.01, 1)
    assert run.validation is not None
    assert {
        "valid_json",
        "truncated",
        "Dose <mg>.f1",
        "Dose <mg>.recall",
    } <= run.validation.overall.metrics.keys()
    assert "of Dose &lt;mg&gt;" in (tmp_path / "run/study-report.html").read_text()
