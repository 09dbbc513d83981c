"""Several runs in one table and plot."""

import json
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

import collegium
from collegium import InvalidInputError, Run
from collegium.cli.main import app
from deploy.demo import random_llama
from tests.support.kind_data import make_table, write_rows
from tests.support.simulated_tables import ROWS, draft_table

pytestmark = pytest.mark.usefixtures("no_memory_limit")

TEST = make_table(80, seed=9)


@pytest.fixture
def task(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> collegium.Task:
    return draft_table(tmp_path, monkeypatch)


def simulate(task: collegium.Task, out: str) -> Run:
    return collegium.simulate(task, ROWS, networks=2, validate=False, out=out)


def build(task: collegium.Task, out: str) -> Run:
    return Run.load(task.build(out).folder, task.model_cache)


def test_each_run_has_its_own_values_and_a_paired_difference(task: collegium.Task) -> None:
    slow, fast = simulate(task.update(training={"learning_rate": 0.001}), "slow"), simulate(task, "fast")
    found = collegium.compare_runs([slow, fast], TEST)
    assert (list(found.models), found.reference) == (["base", "slow", "fast"], "slow")
    assert found.models["fast"] == slow.evaluate(TEST, compare={"fast": fast.folder}).models["fast"]
    assert found.models["slow"]["auroc"].difference is None
    assert list(found.trivial.verdicts) == ["slow", "fast"]
    assert any(note.startswith("training.learning_rate: 0.001 in slow") for note in found.notes)

    arguments = ["evaluate", "slow", "fast", str(write_rows(Path("test.jsonl"), TEST)), "--json"]
    result = CliRunner().invoke(app, arguments, catch_exceptions=False)
    assert json.loads(result.stdout)["data"]["models"] == json.loads(found.model_dump_json())["models"]
    assert Path("slow/comparison.png").is_file()


def test_runs_may_read_other_inputs_but_must_predict_the_same(task: collegium.Task) -> None:
    def draft(**options: Any) -> collegium.Task:
        return collegium.draft(ROWS, private=False, **{"kind": "tabular-classification"} | options)

    full, small = build(task, "a/run"), build(draft(inputs="age"), "b/run")
    found = collegium.compare_runs({"full": full, "small": small}, TEST)
    assert found.models["small"]["loss_nats"].difference is not None
    assert str(small.folder.resolve()) in collegium.compare_runs([full, small], TEST).models
    other = build(draft(kind="tabular-regression", target="age"), "other")
    for runs, cause in (([full, other], "predict"), ([full, full], "once"), ([full], "two")):
        with pytest.raises(InvalidInputError, match=cause):
            collegium.compare_runs(runs, TEST)


def test_language_models_keep_their_instructions_and_limits(task: collegium.Task) -> None:
    rows = [
        {"mrn": n, "text": "long " * (n % 2) * 40 + f"{n}?", "label": "ab"[n // 2 % 2]} for n in range(40)
    ]
    random_llama.write(Path("model"))
    drafted = collegium.draft(rows, "model", private=False, model_cache=task.model_cache)
    edits = {"plain": {}, "told": {"system": "Triage."}, "short": {"max_tokens": 80}}
    runs = [build(drafted.update(data=data), name) for name, data in edits.items()]
    found = collegium.compare_runs(runs, rows)
    plain, told, short = (found.models[name]["loss_nats"] for name in edits)
    assert told.value == runs[1].evaluate(rows).models["federated"]["loss_nats"].value != plain.value
    assert told.difference.value == pytest.approx(told.value - plain.value)
    assert (short.records, short.difference) == (20, None)
    assert all(name in found.trivial.verdicts or f"{name} is no" in str(found.notes) for name in edits)
    assert "told: base" in found.models
