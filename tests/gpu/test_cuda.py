"""Training and the sandbox on a GPU. Only `make test SUITE=gpu` collects these tests."""

import os
from pathlib import Path

import pytest
import torch

from tests.support.chat_task import ChatTask, build_chat_task
from tests.support.devices import ADAPTERS, make_hospital, run_doctor, train_on
from tests.support.one_hospital import make_task, run_request
from tests.support.replies import decode_success
from tier_local.common import devices
from tier_local.common.devices import AttnImplementation
from tier_local.common.rules import Rule

GPU = "cuda:0"
COMBINATIONS = [
    (precision, method)
    for row, precision in enumerate(["float32", "bfloat16", "nf4", "float16"])
    for column, method in enumerate(ADAPTERS)
    if method == "lora" or (row + column) % 2 or os.environ.get("COLLEGIUM_DEEP") == "1"
]
"""LoRA in every precision, and every other method in two. With `DEEP=1`, every method in all."""


@pytest.fixture(scope="module")
def context(tmp_path_factory: pytest.TempPathFactory) -> ChatTask:
    return build_chat_task(tmp_path_factory.mktemp("training"))


@pytest.fixture(scope="module", autouse=True)
def _require_gpu() -> None:
    devices.select_device(GPU)


def test_auto_selects_the_gpu() -> None:
    assert devices.select_device("auto") == torch.device(GPU)


@pytest.mark.parametrize(("precision", "method"), COMBINATIONS)
def test_training_matches_the_cpu(context: ChatTask, precision: str, method: str) -> None:
    on_cpu, on_gpu = (train_on(context, device, precision, method) for device in ("cpu", GPU))
    assert on_gpu.dropped_examples == 0
    assert on_gpu.last_loss_nats == pytest.approx(on_cpu.last_loss_nats, rel=0.05)


@pytest.mark.parametrize("attention", ["sdpa", pytest.param("flash_attention_2", marks=pytest.mark.real_gpu)])
def test_fused_attention_matches_eager(context: ChatTask, attention: AttnImplementation) -> None:
    if attention == "flash_attention_2":
        pytest.importorskip("flash_attn")
    eager = train_on(context, GPU, "float16", attn_implementation="eager")
    fused = train_on(context, GPU, "float16", attn_implementation=attention)
    assert fused.last_loss_nats == pytest.approx(eager.last_loss_nats, rel=0.05)


def test_site_reports_its_gpu(tmp_path: Path) -> None:
    spec, site = make_task(tmp_path, "builtin"), make_hospital(tmp_path, GPU).site_file()
    parent = (tmp_path / "task/adapter.safetensors").read_bytes()
    assert decode_success(run_request(site, spec, "train", parent)).device == "cuda"


@pytest.mark.parametrize("max_memory_bytes", [None, 8 << 30])
def test_site_trains_and_evaluates_inside_its_sandbox(tmp_path: Path, max_memory_bytes: int | None) -> None:
    spec = make_task(tmp_path, "builtin")
    checks = run_doctor(make_hospital(tmp_path, GPU, max_memory_bytes=max_memory_bytes), spec)
    assert torch.cuda.get_device_name(GPU) in checks["device"].detail
    assert checks["trial round"].state == "ok", checks


def test_policy_limits_gpu_memory(tmp_path: Path) -> None:
    spec = make_task(tmp_path, "builtin")
    checks = run_doctor(make_hospital(tmp_path, GPU, gpu_memory_fraction=1e-6), spec)
    assert Rule.GPU.public_message in checks["trial round"].detail
