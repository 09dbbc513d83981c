"""`collegium gpu-check` passes on a sound GPU, and fails on a faulty one."""

import socket
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import torch
from typer.testing import CliRunner

from collegium.cli.main import app
from deploy.demo import random_llama
from tier_local.learning.models.language_model import LanguageModel, load_model
from tier_local.site.gpu_trial import build_task, run_trials

GPU = torch.device("cuda:0")
CHECKS = ["device", "float32", "bfloat16", "float16", "nf4", "DP-SGD"]


@pytest.fixture(scope="module")
def model(tmp_path_factory: pytest.TempPathFactory) -> Path:
    random_llama.write(folder := tmp_path_factory.mktemp("model"))
    return folder


def test_the_report_has_every_check_and_names_no_host(model: Path, tmp_path: Path) -> None:
    options = [f"--model={model}", f"--model-cache={tmp_path / 'cache'}", f"--out={tmp_path / 'report.md'}"]
    result = CliRunner().invoke(app, ["gpu-check", *options])
    assert result.exit_code == 0, result.output
    report = (tmp_path / "report.md").read_text()
    assert all(f"| {name} | ok |" in report for name in ["sandbox", *CHECKS])
    assert socket.gethostname() not in report.split()
    assert str(tmp_path.parent) not in report


def lose_gradients(hidden: torch.Tensor) -> torch.Tensor:
    return hidden.detach() + 0 * hidden


def waste_memory(hidden: torch.Tensor) -> torch.Tensor:
    torch.empty(1 << 30, dtype=torch.uint8, device=GPU)
    return hidden


def crash(hidden: torch.Tensor) -> torch.Tensor:
    raise RuntimeError("CUDA error: no kernel image is available")


@pytest.mark.parametrize("fault", [lose_gradients, waste_memory, crash, lambda hidden: hidden.flip(-1)])
def test_a_planted_fault_fails_its_precision(
    model: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: Callable[[Any], Any]
) -> None:
    sound = LanguageModel.hidden_states

    def run_faulty(*arguments: Any) -> torch.Tensor:
        return fault(hidden) if (hidden := sound(*arguments)).is_cuda else hidden

    monkeypatch.setattr(LanguageModel, "hidden_states", run_faulty)
    checks = run_trials(build_task(str(model), tmp_path, tmp_path / "task"), tmp_path, "cuda", 1)
    assert [next(checks).state, next(checks).state] == ["ok", "failed"]


@pytest.mark.simulated_gpu
def test_nf4_computes_in_float16_on_a_t4(model: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    properties = vars(torch.cuda.get_device_properties(GPU)) | {"major": 7, "minor": 5}
    monkeypatch.setattr(torch.cuda, "get_device_properties", lambda *_: SimpleNamespace(**properties))
    loaded = load_model(model, "nf4", GPU)
    layers = [each for each in loaded.modules() if hasattr(each, "compute_dtype")]
    assert {loaded.dtype, *(each.compute_dtype for each in layers)} == {torch.float16}
