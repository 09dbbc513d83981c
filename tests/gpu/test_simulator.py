"""The simulated GPU computes as the CPU does, catches planted mistakes, and counts correctly."""

import random
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest
import torch
from transformers import AutoModelForCausalLM

import collegium
from collegium.common.system.sandbox import Sandbox
from deploy.consortium import in_process
from deploy.demo import random_llama
from tests.support import simulated_cuda
from tests.support.local_world import draft, make_world, write_records
from tests.support.simulated_cuda.shapes_only import LLAMA_8B, without_arithmetic, write_hollow_llama
from tier_local.common.errors import explain_gpu_error
from tier_local.runners import site_pool
from tier_local.site.policy.resources import GPU_SHARE_VARIABLE, select_permitted_device
from tier_local.site.policy.schema import ResourceLimits
from tier_local.site.settings import SITE_LOG_FILE

pytestmark = pytest.mark.simulated_gpu
MIB = 1 << 20


def ones(device: str = "cuda", **options: object) -> torch.Tensor:
    return torch.ones(4, 4, device=device, **options)


def demand_determinism(device: str) -> None:
    torch.set_deterministic_debug_mode("error")
    torch.nn.AdaptiveAvgPool2d(3)(ones(device, requires_grad=True)[None]).sum().backward()


MISTAKES: dict[str, Callable[[str], object]] = {
    "sum with a CPU tensor": lambda device: ones(device) + ones("cpu"),
    "list with a CPU tensor": lambda device: torch.cat([ones(device), ones("cpu")]),
    "input left on the CPU": lambda device: torch.nn.Linear(4, 4, device=device)(ones("cpu")),
    "sum into a CPU scalar": lambda device: torch.zeros(()).add_(ones(device).sum()),
    "two GPUs": lambda device: ones(device) @ ones(f"{device}:1"),
    "index into a CPU tensor": lambda device: ones("cpu")[ones(device).long()],
    "NumPy": lambda device: ones(device).numpy(),
    "CPU generator": lambda device: torch.randn(2, device=device, generator=torch.Generator()),
    "product of integers": lambda device: ones(device).long() @ ones(device).long(),
    "demand for determinism": demand_determinism,
}


@pytest.fixture(autouse=True)
def _restore_determinism() -> Iterator[None]:
    mode = torch.get_deterministic_debug_mode()
    yield
    torch.set_deterministic_debug_mode(mode)


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_mistake_passes_on_the_cpu_and_fails_on_the_device(mistake: str) -> None:
    MISTAKES[mistake]("cpu")
    with pytest.raises((RuntimeError, TypeError), match=r"(?i)cuda|same device"):
        MISTAKES[mistake]("cuda")


def test_what_cuda_accepts_gives_the_cpus_result() -> None:
    layer = torch.nn.Linear(4, 4).cuda()
    (layer(ones())[torch.tensor([0, 1])] * torch.tensor(2.0)).sum().backward()
    assert (layer.bias.grad.device, layer.bias.grad.tolist()) == (torch.device("cuda:0"), [4.0] * 4)
    assert torch.rand(1, device="cuda", generator=torch.Generator("cuda")).is_cuda
    with torch.autocast("cuda", torch.bfloat16):
        assert layer(ones()).dtype == torch.bfloat16


def test_a_product_of_bfloat16_can_be_accumulated_in_float32() -> None:
    half, total = ones(dtype=torch.bfloat16), 1001 * ones()
    torch.addmm(total, half, half, out_dtype=torch.float32, alpha=2, out=total)
    assert (total + torch.mm(half, half, out_dtype=torch.float32)).unique().tolist() == [1013]


def test_trl_trains_and_resumes_in_bfloat16(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from datasets import Dataset
    from trl import SFTConfig, SFTTrainer

    monkeypatch.setattr(torch.cuda, "device_count", lambda: 1)
    random_llama.write(tmp_path / "llama")
    model = AutoModelForCausalLM.from_pretrained(tmp_path / "llama", device_map={"": 0}, dtype=torch.bfloat16)
    notes = Dataset.from_list([{"text": "a short note"}])
    config = SFTConfig(
        tmp_path / "out", bf16=True, max_steps=1, learning_rate=0.01, dataloader_pin_memory=False
    )
    trainer = SFTTrainer(model, config, train_dataset=notes, eval_dataset=notes)
    before = trainer.train().training_loss
    trainer.args.max_steps = 2
    assert trainer.train(resume_from_checkpoint=True).global_step == 2
    assert trainer.evaluate()["eval_loss"] < before


def test_memory_is_counted_and_limited() -> None:
    before = torch.cuda.memory_allocated()
    torch.cuda.reset_peak_memory_stats()
    with simulated_cuda.memory_size(before + 3 * MIB):
        kept = torch.empty(2 * MIB, dtype=torch.uint8, device="cuda")
        with pytest.raises(torch.OutOfMemoryError):
            kept.clone()
        assert kept[:MIB].to("cuda:1").is_cuda
        del kept
    assert (torch.cuda.memory_allocated(), torch.cuda.max_memory_allocated()) == (before, before + 2 * MIB)


def test_only_what_makes_the_host_wait_is_a_synchronisation() -> None:
    values = ones()
    simulated_cuda.take_counts()
    (values @ values).sum(), ones("cpu").to("cuda", non_blocking=True)
    counts = simulated_cuda.take_counts()
    assert (counts.operators["mm"], counts.syncs.total()) == (1, 0)
    values.sum().item(), values.cpu(), values[values > 0], ones("cpu").cuda()
    assert simulated_cuda.take_counts().syncs.total() == 4


@pytest.mark.parametrize("gpus", [False, True])
def test_the_driver_starts_only_in_a_sandbox_with_gpus(tmp_path: Path, gpus: bool) -> None:
    sandbox = Sandbox(write=(tmp_path,), gpus=gpus)
    command = sandbox.command([sys.executable, "-I", "-c", "import torch; torch.ones(1).cuda()"])
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=300, check=False)
    assert (done.returncode == 0, "error 304" in done.stderr) == (gpus, not gpus), done.stderr
    assert ("root" in explain_gpu_error(done.stderr)) == (not gpus)


def test_leaving_out_the_arithmetic_changes_neither_memory_nor_synchronisations(tmp_path: Path) -> None:
    shape = {"vocab_size": 512, "hidden_size": 256, "intermediate_size": 512, "num_hidden_layers": 2}
    write_hollow_llama(tmp_path, LLAMA_8B | shape)

    def measure() -> tuple[int, int, int]:
        before = torch.cuda.memory_allocated()
        torch.cuda.reset_peak_memory_stats()
        simulated_cuda.take_counts()
        model = AutoModelForCausalLM.from_pretrained(tmp_path, dtype=torch.float32).cuda()
        tokens = torch.arange(128, device="cuda")[None]
        model(tokens, labels=tokens).loss.backward()
        counts = simulated_cuda.take_counts()
        return torch.cuda.max_memory_allocated() - before, counts.syncs.total(), counts.operators["mm"]

    peak_bytes, syncs, products = measure()
    with without_arithmetic():
        assert measure() == (pytest.approx(peak_bytes, rel=0.01), syncs, 0)
    assert products > 0


@pytest.mark.parametrize(("policy_fraction", "expected"), [(1.0, 0.25), (0.125, 0.125)])
def test_a_site_keeps_to_its_share_and_to_its_policy(
    policy_fraction: float, expected: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(GPU_SHARE_VARIABLE, "0.25")
    limits = ResourceLimits(max_memory_bytes=None, gpu_memory_fraction=policy_fraction)
    assert torch.cuda.get_per_process_memory_fraction(select_permitted_device("cuda", limits)) == expected


def test_simulated_hospitals_share_a_gpu(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 1)
    monkeypatch.setattr(site_pool, "count_cores", lambda: 2)
    monkeypatch.setattr(site_pool, "measure_free_bytes", lambda: 64 << 30)
    monkeypatch.setattr(in_process, "SitePool", pool := Mock(wraps=site_pool.SitePool))
    world = make_world(tmp_path)
    write_records(records := tmp_path / "all.jsonl", 600, random.Random(1))
    settings = draft(
        training={"steps": 2, "inner_rounds": 1, "batch_size": 8, "learning_rate": 0.01, "seed": 7}
    )
    task = collegium.Task(settings, world.model_cache).update(rounds=1)
    run = collegium.simulate(task, records, out=tmp_path / "run", threads=1)

    (workers,) = pool.call_args.args
    assert [each["CUDA_VISIBLE_DEVICES"] for each in workers] == ["0", "0"]
    assert all(0.45 < float(each[GPU_SHARE_VARIABLE]) < 0.5 for each in workers)
    logs = [file.read_text() for file in (tmp_path / "run").rglob(SITE_LOG_FILE)]
    assert len(run.rounds) == 1
    assert logs
    assert all("cuda:0" in each for each in logs)
