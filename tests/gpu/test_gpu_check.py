"""`collegium gpu-check` passes on a sound GPU, and fails on a faulty one."""

import re
import socket
from collections.abc import Callable
from itertools import islice
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest
import torch
from transformers import AutoModelForCausalLM, BitsAndBytesConfig
from typer.testing import CliRunner

from collegium.cli.main import app
from deploy.demo import random_llama
from tier_local.learning.models.language_model import load_model
from tier_local.learning.models.packing import PackedBatch

GPU = torch.device("cuda:0")
CHECKS = ["device", "float32", "bfloat16", "float16", "nf4", "DP-SGD", "speed", "private speed"]


@pytest.fixture(scope="module")
def model(tmp_path_factory: pytest.TempPathFactory) -> Path:
    # The check's records are as long as the context allows, and the simulated GPU is slow.
    with patch.dict(random_llama._CONFIG, max_position_embeddings=32):
        random_llama.write(folder := tmp_path_factory.mktemp("model"))
    return folder


def test_the_report_has_every_check_and_names_no_host(model: Path, tmp_path: Path) -> None:
    options = [f"--model={model}", f"--model-cache={tmp_path / 'cache'}", f"--out={tmp_path / 'report.md'}"]
    result = CliRunner().invoke(app, ["gpu-check", *options])
    assert result.exit_code == 0, result.output
    report = (tmp_path / "report.md").read_text()
    assert all(f"| {name} | ok |" in report for name in ["sandbox", *CHECKS])
    assert re.search(r"[1-9][\d,]* tokens per second", report)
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
def test_a_planted_fault_fails_its_precision_and_the_command(
    model: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: Callable[[Any], Any]
) -> None:
    # The fast and the plain path both call it, so no fallback avoids the fault.
    sound = PackedBatch.select

    def run_faulty(*arguments: Any, **options: Any) -> torch.Tensor:
        return fault(hidden) if (hidden := sound(*arguments, **options)).is_cuda else hidden

    monkeypatch.setattr(PackedBatch, "select", run_faulty)
    # The fault exists only in this process, and the device and one precision are enough.
    monkeypatch.setattr("tier_local.hospital.doctor.run_in_sandbox", lambda _, start, *__: islice(start(), 2))
    monkeypatch.setattr("tier_local.common.parallel.count_cores", lambda: 1)
    options = [f"--model={model}", f"--model-cache={tmp_path / 'cache'}", f"--out={tmp_path / 'report.md'}"]
    assert CliRunner().invoke(app, ["gpu-check", *options]).exit_code != 0
    report = (tmp_path / "report.md").read_text()
    assert "| device | ok |" in report
    assert "| float32 | failed |" in report


@pytest.mark.simulated_gpu
@pytest.mark.parametrize("is_published_quantized", [False, True])
def test_nf4_computes_in_float16_on_a_t4(
    model: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_published_quantized: bool
) -> None:
    if is_published_quantized:
        quantization = BitsAndBytesConfig(
            load_in_4bit=True, bnb_4bit_quant_type="nf4", bnb_4bit_compute_dtype="bfloat16"
        )
        AutoModelForCausalLM.from_pretrained(
            model, dtype="bfloat16", quantization_config=quantization, device_map="cpu"
        ).save_pretrained(model := tmp_path)
    properties = vars(torch.cuda.get_device_properties(GPU)) | {"major": 7, "minor": 5}
    monkeypatch.setattr(torch.cuda, "get_device_properties", lambda *_: SimpleNamespace(**properties))
    loaded = load_model(model, "nf4", GPU)
    layers = [each for each in loaded.modules() if hasattr(each, "compute_dtype")]
    assert {loaded.dtype, *(each.compute_dtype for each in layers)} == {torch.float16}
    logits = loaded(input_ids=torch.tensor([[1, 2, 3]], device=GPU)).logits
    assert (logits.dtype, bool(logits.isfinite().all())) == (torch.float16, True)
