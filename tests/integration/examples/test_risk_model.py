"""Runs the commands of the tutorial for `examples/risk-model`."""

import os
import re
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import onnxruntime
import pytest

from tests.support.kind_tasks import run
from tests.support.paths import REPOSITORY


@pytest.mark.slow
def test_the_exported_model_has_learnt_the_risk(tmp_path: Path) -> None:
    shutil.copy(REPOSITORY / "examples/risk-model/make_data.py", tmp_path)
    blocks = re.findall(
        r"```sh\n(.*?)```", (REPOSITORY / "docs/tutorials/risk-model.md").read_text(), re.DOTALL
    )
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    subprocess.run(["sh", "-ec", "".join(blocks)], cwd=tmp_path, env=os.environ | {"PATH": path}, check=True)
    inputs = np.array([[90, 2, 0], [40, np.nan, 2]], dtype=np.float32)
    (logits,) = onnxruntime.InferenceSession(tmp_path / "model/model.onnx").run(None, {"inputs": inputs})
    assert logits.argmax(axis=1).tolist() == [1, 0]


@pytest.mark.slow
@pytest.mark.usefixtures("no_memory_limit")
def test_the_private_tutorial_learns(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    runpy.run_path(str(REPOSITORY / "examples/risk-model/make_data.py"))
    page = (REPOSITORY / "docs/tutorials/private-model.md").read_text().replace("\\\n", "")
    *_, audit, _, report = (run(*line.split()) for line in re.findall(r"(?m)^collegium (.*)", page))
    assert audit["auc"] < 0.62
    assert report["models"]["private"]["auroc"]["value"] > 0.65
