"""`Run` on models with random weights: the folder, the evaluator's intervals and tables, and predictions."""

import csv
import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import pytest
from typer.testing import CliRunner

import collegium
from collegium import InvalidInputError, Run
from deploy.demo import random_llama
from tier_local.cli.run import evaluate_app, predict_app
from tier_local.common.compute import ComputeOptions
from tier_local.learning.evaluation import intervals
from tier_local.learning.round_summary import RoundSummary
from tier_local.learning.tasks.check import load_records
from tier_local.learning.training.learner import Learner
from tier_local.site.policy.resources import restore_memory_limit

RULE = "min_group_records = 1 <b>"
LABELS = {"table": ("=no", "yes"), "one token": ("A", "B"), "words": ("no", "yes"), "chat": ()}


def make_rows(case: str) -> list[dict[str, Any]]:
    labels = LABELS[case]
    return [
        {"who": f"P{n}", "age": 20 + n, "outcome": labels[n % 3 == 0] if labels else f"Take {n} of them."}
        for n in range(60)
    ]


def create_run(folder: Path, case: str) -> tuple[collegium.Task, Run]:
    options: dict[str, Any] = {"kind": "tabular-classification"}
    if case != "table":
        random_llama.write(folder / "llama")
        options = {"model": folder / "llama", "prompt": "age"}
    cache = folder / "models"
    task = collegium.draft(
        make_rows(case), label="outcome", patient="who", private=False, model_cache=cache, **options
    )
    built = task.update(data={"stratum_weights": "equal"}).build(folder / "task")
    run = Run.create(
        folder / "run", built.spec, model_cache=cache, columns=task.columns, relaxed_rules=[RULE]
    )
    initial, random = built.spec.manifest.decode(built.adapter_file.read_bytes()), np.random.RandomState(0)
    for name in ("central", "federated", "../north alone") if case == "table" else ("federated",):
        tensors = {key: random.normal(0, 0.1, each.shape).astype(np.float32) for key, each in initial.items()}
        run.add_adapter(name, built.spec.manifest.encode(tensors))
    return task, Run.load(run.folder, cache)


@pytest.fixture(autouse=True)
def few_resamples(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(intervals, "RESAMPLES", 30)


@pytest.fixture
def run(tmp_path: Path) -> Run:
    return create_run(tmp_path, "table")[1]


@pytest.mark.parametrize("case", LABELS)
def test_every_kind_resamples_patients_and_agrees_with_votes_and_predictions(
    case: str, tmp_path: Path
) -> None:
    (task, run), rows = create_run(tmp_path, case), make_rows(case)[:12]
    once, repeated = (run.evaluate(each, num_generated=2) for each in (rows, rows * 3))
    loss, again = (each.models["federated"]["loss_nats"] for each in (once, repeated))
    assert (repeated.records, repeated.patients) == (36, 12)
    # More copies of a patient's record are no more evidence.
    assert loss.low is not None
    assert (again.low, again.high) == pytest.approx((loss.low, loss.high), rel=1e-5)

    kind = task.load_kind()
    examples = kind.encode(load_records(kind, rows, task.columns)).examples
    sums = Learner(kind, run.spec, ComputeOptions(threads=1)).evaluate(
        {"model": run.load_adapter()}, examples, lambda *_: None
    )
    assert loss.value == pytest.approx(sums["model"].loss_nats(1), rel=1e-5)

    if case == "chat":
        assert once.models["base"]["chrf"].records == 2
        expected = [{"prediction": run.chat().send("20")}]
        assert run.predict([{"age": 20}]) == run.predict([{"age": 20, "outcome": "Ignored."}]) == expected
        return
    predicted = run.predict([{"age": row["age"]} for row in rows])
    by_label = [
        [
            -np.log(each[f"probability_{label}"])
            for each, row in zip(predicted, rows, strict=True)
            if row["outcome"] == label
        ]
        for label in LABELS[case]
    ]
    assert np.mean(list(map(np.mean, by_label))) == pytest.approx(loss.value, rel=1e-5)


def test_predictions_and_evaluations_take_a_mapping(run: Run) -> None:
    rows, mapping = make_rows("table"), {"age": {"name": "days", "factor": 1 / 365}}
    own = [row | {"age": None, "days": 365 * row["age"]} for row in rows]
    assert run.predict(own, mapping=mapping) == run.predict(rows)
    assert str(run.evaluate(own, mapping=mapping, intervals=False)) == str(
        run.evaluate(rows, intervals=False)
    )
    with pytest.raises(InvalidInputError) as error:
        run.predict(own, columns={"age": "days"})
    assert error.value.for_operator().code == "contradicts_dictionary"


def test_every_form_of_the_results_has_the_models_and_the_relaxed_rules(run: Run, tmp_path: Path) -> None:
    rows = [*make_rows("table"), {"who": "X", "age": "old", "outcome": "yes"}]
    found = run.evaluate(rows, metrics={"prevalence": lambda _, targets: targets.mean()})
    assert list(found.models) == ["base", "../north alone", "federated", "central"]
    assert run.adapters["../north alone"].resolve().parent == run.folder / "adapters"
    assert found.models["central"]["prevalence"].value == pytest.approx(1 / 3)
    figure = found.select("auroc", "accuracy").plot(tmp_path / "plot.svg")
    assert [axes.get_title("left") for axes in figure.axes] == ["auroc", "accuracy"]
    for text in (str(found), found.to_markdown(), figure.get_supxlabel()):
        assert RULE in text
        assert found.rejected[0][:30] in text
    html = found._repr_html_()
    assert "min_group_records = 1 &lt;b&gt;" in html
    assert "data:image/png;base64,iVBOR" in html
    assert RULE in str(run)


@pytest.fixture
def restored_process() -> Iterator[None]:
    """Undo the memory limit and the variables that a command sets, which later tests would inherit."""
    with restore_memory_limit(), patch.dict(os.environ):
        yield


@pytest.mark.usefixtures("restored_process")
def test_the_command_writes_its_plot_without_following_a_link(run: Run, tmp_path: Path) -> None:
    (data := tmp_path / "test.json").write_text(rows := json.dumps(make_rows("table")))
    (plot := run.folder / "evaluation.png").symlink_to(data)
    assert "auroc" in CliRunner().invoke(evaluate_app, [str(run.folder), str(data)]).stdout
    assert plot.read_bytes().startswith(b"\x89PNG")
    assert data.read_text() == rows


@pytest.mark.usefixtures("restored_process")
def test_the_command_evaluates_a_read_only_run(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (data := tmp_path / "test.json").write_text(json.dumps(make_rows("table")))
    # A folder's mode would not stop root.
    monkeypatch.setattr("os.access", lambda path, mode: (path, mode) != (run.folder, os.W_OK))
    result = CliRunner().invoke(evaluate_app, [str(run.folder), str(data)])
    assert "auroc" in result.stdout
    assert "is read-only" in result.stderr


def test_rounds_survive_loading_and_are_plotted(run: Run) -> None:
    losses = {"losses_before_nats": {"north": 0.7, "south": np.nan}, "losses_after_nats": {"north": 0.5}}
    run.add_round(
        RoundSummary(
            round=1, outcome="final", model_digest="", proposals={}, improvement_micronats=1, **losses
        )
    )
    line = Run.load(run.folder).plot().axes[0].lines[0]
    np.testing.assert_equal(line.get_xydata(), [[0, 0.7], [1, 0.5]])


@pytest.mark.usefixtures("no_memory_limit")
def test_a_download_from_a_hub_predicts_one_row_for_each_record(run: Run, tmp_path: Path) -> None:
    for name in ("task.json", "adapter.safetensors"):
        shutil.copy(run.folder / name, tmp_path)
    (tmp_path / "new.csv").write_text("mrn,age\nA,old\nB,50\n")
    arguments = [str(tmp_path), str(tmp_path / "new.csv"), f"--out={tmp_path / 'out.csv'}", "--adapter=base"]
    assert [CliRunner().invoke(predict_app, arguments).exit_code for _ in range(2)] == [0, 2]
    unusable, usable = csv.DictReader((tmp_path / "out.csv").read_text().splitlines())
    assert (unusable["prediction"], unusable["error"][:11]) == ("", "line 2: age")
    assert (usable["patient"], usable["prediction"], usable["probability_yes"]) == ("B", "'=no", "0.5")
    printed = json.loads(CliRunner().invoke(predict_app, [*arguments[:2], "--json"]).stdout)
    assert printed["data"]["predictions"] == run.predict(tmp_path / "new.csv")


def test_requests_that_do_not_fit_the_run_are_refused(run: Run, tmp_path: Path) -> None:
    rows = make_rows("table")
    requests: dict[str, Any] = {
        "has no task.json": lambda: Run.load(tmp_path),
        "already holds a run": lambda: Run.create(run.folder, run.spec, model_cache=tmp_path),
        "no adapter 'south'": lambda: run.predict(rows, adapter="south"),
        "no record is usable": lambda: run.predict([{"age": "old"}]),
        "no column 'who'": lambda: run.evaluate([{"age": 1, "outcome": "yes"}]),
        "a model 'base'": lambda: run.evaluate(rows, compare={"base": run.adapters["central"]}),
        "a metric 'auroc'": lambda: run.evaluate(rows, metrics={"auroc": lambda *_: 1}),
        "language model": lambda: run.evaluate("exam.json", medical_set="medqa"),
        "cannot chat": run.chat,
        "no validation losses": run.plot,
    }
    for message, request in requests.items():
        with pytest.raises(InvalidInputError, match=message):
            request()
