"""Runs the tutorials and the notebook of `examples/risk-model`, and the guide of `examples/survival`."""

import re
import runpy
import shutil
from pathlib import Path
from typing import Any

import nbformat
import numpy as np
import pytest
from nbclient import NotebookClient

from collegium import Run
from tests.support.commands import run_page
from tests.support.exports import run_onnx
from tests.support.kind_tasks import run
from tests.support.paths import REPOSITORY

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("forks")]


def test_a_private_survival_model_exports_the_true_curves(tmp_path: Path) -> None:
    shutil.copy(REPOSITORY / "examples/survival/make_data.py", tmp_path)
    run_page("reference/task-kinds.md", tmp_path)
    trained = Run.load(tmp_path / "run")
    assert trained.spec.privacy is not None
    curves = run_onnx(tmp_path / "model", [{"age": 80, "stage": "III"}, {"age": 50, "stage": "I"}])
    days = [30, 90, 365]
    assert curves == pytest.approx(np.exp(-np.outer(np.exp([1.55, -1.55]), days) / 1500), abs=0.15)
    (predicted,) = trained.predict([{"age": 80, "stage": "III"}])
    assert [predicted[f"survival_{day}"] for day in days] == pytest.approx(curves[0], abs=1e-5)


def test_the_exported_model_has_learnt_the_risk(tmp_path: Path) -> None:
    shutil.copy(REPOSITORY / "examples/risk-model/make_data.py", tmp_path)
    run_page("tutorials/risk-model.md", tmp_path)
    rows = [
        {"age": 90, "creatinine": 2, "ward": "cardiology"},
        {"age": 40, "creatinine": None, "ward": "surgery"},
    ]
    risks = run_onnx(tmp_path / "model", rows)[:, 1]
    assert risks[0] > 0.5 > risks[1]
    predicted = Run.load(tmp_path / "run").predict(rows)
    assert [each["probability_yes"] for each in predicted] == pytest.approx(risks, abs=1e-5)


class RecordingClient(NotebookClient):
    """Counts the progress bars, which are gone when their cell ends."""

    bars = 0

    def process_message(self, msg: dict[str, Any], cell: Any, cell_index: int) -> Any:
        self.bars += "<progress" in msg["content"].get("data", {}).get("text/html", "")
        return super().process_message(msg, cell, cell_index)


def test_the_notebook_shows_progress_tables_and_plots(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path / "ipython"))
    shutil.copy(REPOSITORY / "examples/risk-model/make_data.py", tmp_path)
    notebook = nbformat.read(REPOSITORY / "examples/risk-model/tutorial.ipynb", as_version=4)
    notebook.cells.append(nbformat.v4.new_code_cell('assert results.models["federated"]["auroc"].low > 0.65'))
    (export,) = (cell.source for cell in notebook.cells if "run.export" in cell.source)
    notebook.cells.append(nbformat.v4.new_code_cell(export))
    client = RecordingClient(notebook, timeout=600, resources={"metadata": {"path": tmp_path}})
    client.execute()
    shown = [output.get("data", {}) for cell in notebook.cells for output in cell.get("outputs", ())]
    assert client.bars > 1
    assert sum("image/png" in each for each in shown) == 1
    assert any(re.search("rural alone.*<img", each.get("text/html", "")) for each in shown)
    assert (tmp_path / "run/model/model.onnx").is_file()


@pytest.mark.usefixtures("no_memory_limit")
def test_the_private_tutorial_learns(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    runpy.run_path(str(REPOSITORY / "examples/risk-model/make_data.py"))
    page = (REPOSITORY / "docs/tutorials/private-model.md").read_text().replace("\\\n", "")
    *_, audit, _, report = (run(*line.split()) for line in re.findall(r"(?m)^collegium (.*)", page))
    assert audit["auc"] < 0.62
    assert report["models"]["federated"]["auroc"]["value"] > 0.65
