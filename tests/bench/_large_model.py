"""Measures one training step and one vote on a 4-bit model of Llama 3.1 8B's shape, on the CPU.

Both go through a deployed NVFlare server and a sandboxed site, whose policy limits its memory to less than
the model's size. The weights are random and are stored in 4 bits, as in a published `bnb-4bit` checkpoint.
The records are very short, so the results show the cost of the model, not that of long sequences. The
benchmark needs 12 GB of disk.
"""

import json
import random
import subprocess
import tempfile
import time
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

import psutil

import collegium
from contracts.task.base_model import FolderSource
from deploy.demo import random_llama
from tests.bench._hub import peak_resident_bytes
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.support.federation import Federation, provision
from tests.support.flower_rig import until
from tests.support.local_world import LocalWorld, draft, start, write_records
from tier_local.common.report import ADAPTER_FILE, REPORT_FILE, EvaluateReport, TrainReport
from tier_local.learning.models import model_cache
from tier_local.learning.models.model_files import INDEX_FILE, WEIGHTS_FILE
from tier_local.learning.models.model_size import count_parameters

if TYPE_CHECKING:
    from torch import Tensor

LLAMA_8B = {
    "vocab_size": 128_256,
    "hidden_size": 4096,
    "intermediate_size": 14_336,
    "num_hidden_layers": 32,
    "num_attention_heads": 32,
    "num_key_value_heads": 8,
}
"""From Grattafiori et al. 2024, arXiv:2407.21783."""
RANK = 16
RECORDS = 2
"""The batch size, and the number of held-out records."""
MEMORY_LIMIT_BYTES = 5 * 10**9
SITE = "hospital-1"
_START_TIMEOUT_S = 180.0
_SAMPLE_INTERVAL_S = 0.5
_MB = 1e6


@dataclass
class _Usage:
    """Resources that all processes of a site used during one job."""

    wall_s: float = 0.0
    cpu_s: float = 0.0
    peak_bytes: int = 0
    """Sum of the processes' peak resident memory, including the mapped model."""
    anonymous_bytes: int = 0
    """Highest sample of the resident memory that no file backs."""


def rows() -> list[Row]:
    """Return the rows ``scale.large_model_*``."""
    # Avoid /tmp, which may be a tmpfs that is too small.
    with tempfile.TemporaryDirectory(prefix="collegium-bench-", dir="/var/tmp") as folder:
        return _measure(_make_world(Path(folder)))


def _measure(world: LocalWorld) -> list[Row]:
    federation = provision(world, (SITE,))
    federation.change_policy(
        SITE, resources={"max_memory_bytes": MEMORY_LIMIT_BYTES, "gpu_memory_fraction": None}
    )
    federation.network_file(world.network_file.name)
    trained, voted = world.folder / "trained", world.folder / "voted"
    try:
        for name in ("server", SITE):
            federation.start(name)
        until(federation.all_sites_connected, _START_TIMEOUT_S, "the site")
        step = _run_job(federation, world.job("train", trained))
        vote = _run_job(
            federation, world.job("evaluate", voted, "--candidate", f"trained={trained / ADAPTER_FILE}")
        )
    finally:
        federation.stop()
    report = TrainReport.model_validate_json((trained / REPORT_FILE).read_bytes())
    losses = EvaluateReport.model_validate_json((voted / REPORT_FILE).read_bytes()).losses_nats
    if None in losses.values() or losses["trained"] == losses["parent"]:
        raise RuntimeError(f"the training step did not change the held-out loss: {losses}")
    parameters = count_parameters(model_cache.model_path(world.spec.base_model.digest, world.model_cache))
    return [
        Row.without_target(
            "scale.large_model_step_s",
            step.wall_s,
            "s",
            f"site's CPU time {step.cpu_s:.0f} s, one thread; loading {parameters:,} parameters in nf4 and "
            f"one step of {RECORDS} records; LoRA of rank {RANK} on all linear layers, "
            f"{report.adapter_bytes / _MB:.0f} MB",
        ),
        Row.without_target(
            "scale.large_model_vote_s",
            vote.wall_s,
            "s",
            f"site's CPU time {vote.cpu_s:.0f} s; losses on {RECORDS} records in nats: {losses}",
        ),
        Row.without_target(
            "scale.large_model_memory_mb",
            max(step.peak_bytes, vote.peak_bytes) / _MB,
            "MB",
            "sum of the peaks of the site's processes, with the mapped model; without mapped files "
            f"{step.anonymous_bytes / _MB:.0f} in training, {vote.anonymous_bytes / _MB:.0f} in the vote",
        ),
    ]


def _run_job(federation: Federation, arguments: list[str]) -> _Usage:
    """Run a job's command, which ends at its own deadline, and sample the site's processes meanwhile."""
    site, usage = psutil.Process(federation.processes[SITE].pid), _Usage()
    cpu_s: dict[int, float] = {}

    def sample() -> None:
        peak_bytes = anonymous_bytes = 0
        for process in (site, *site.children(recursive=True)):
            # The process may have ended.
            with suppress(psutil.NoSuchProcess, OSError, RuntimeError):
                times, memory = process.cpu_times(), process.memory_info()
                cpu_s[process.pid] = times.user + times.system
                anonymous_bytes += memory.rss - memory.shared
                peak_bytes += peak_resident_bytes(process.pid)
        usage.peak_bytes = max(usage.peak_bytes, peak_bytes)
        usage.anonymous_bytes = max(usage.anonymous_bytes, anonymous_bytes)

    sample()
    start_s, start_cpu_s = time.monotonic(), sum(cpu_s.values())
    command, errors = start(arguments), None
    while errors is None:
        with suppress(subprocess.TimeoutExpired):
            _, errors = command.communicate(timeout=_SAMPLE_INTERVAL_S)
        sample()
    if command.returncode != 0:
        raise RuntimeError(f"{arguments[0]} failed: {errors}")
    usage.wall_s, usage.cpu_s = time.monotonic() - start_s, sum(cpu_s.values()) - start_cpu_s
    return usage


def _make_world(folder: Path) -> LocalWorld:
    """Write one hospital's records, add the model to its cache, and create the task."""
    world, generator = LocalWorld(folder), random.Random(1)
    for name in ("train.jsonl", "heldout.jsonl"):
        write_records(world.hospital(1) / name, RECORDS, generator)
    source = FolderSource(kind="folder", name="random-llama-4bit")
    with tempfile.TemporaryDirectory(dir=folder) as checkpoint:
        _write_checkpoint(Path(checkpoint))
        model_cache.add(source, world.model_cache, Path(checkpoint))
    fields = draft(
        base_model={"source": source.model_dump(), "precision": "nf4"},
        adapter={"method": "lora", "rank": RANK, "alpha": 2 * RANK},
        training={"steps": 1, "batch_size": RECORDS, "learning_rate": 1e-2 if TINY else 2e-4, "seed": 1},
    )
    (folder / "draft.json").write_text(json.dumps(fields))
    collegium.Task.load(folder / "draft.json", world.model_cache).build(world.spec_file.parent)
    return world


def _write_checkpoint(folder: Path) -> None:
    """Write a random 4-bit Llama with a byte-level tokenizer, with one shard in memory at a time."""
    import torch
    from bitsandbytes.functional import quantize_4bit
    from safetensors.torch import save_file
    from transformers import AutoConfig, AutoModelForCausalLM, BitsAndBytesConfig

    random_llama.write(folder)
    (folder / WEIGHTS_FILE).unlink()
    config = AutoConfig.from_pretrained(
        folder, tie_word_embeddings=False, dtype="bfloat16", **({} if TINY else LLAMA_8B)
    )
    config.head_dim = config.hidden_size // config.num_attention_heads
    with torch.device("meta"):
        model = AutoModelForCausalLM.from_config(config)
    config.quantization_config = BitsAndBytesConfig(
        load_in_4bit=True,
        bnb_4bit_quant_type="nf4",
        bnb_4bit_use_double_quant=True,
        bnb_4bit_compute_dtype=torch.bfloat16,
    )
    config.save_pretrained(folder)
    generator = torch.Generator().manual_seed(1)

    def draw(shape: torch.Size) -> "Tensor":
        weight, bound = torch.ones(shape, dtype=torch.bfloat16), (3 / shape[-1]) ** 0.5
        return weight if len(shape) == 1 else weight.uniform_(-bound, bound, generator=generator)

    # Quantizing every matrix would take ten minutes, so matrices of the same shape get the same values.
    @cache
    def quantize(shape: torch.Size) -> dict[str, "Tensor"]:
        packed, state = quantize_4bit(draw(shape), quant_type="nf4", compress_statistics=True)
        return {"": packed} | {f".{key}": value for key, value in state.as_dict(packed=True).items()}

    blocks = [f"model.layers.{number}" for number in range(config.num_hidden_layers)]
    weight_map: dict[str, str] = {}
    for module in ("model.embed_tokens", *blocks, "model.norm", "lm_head"):
        shard: dict[str, Tensor] = {}
        for name, weight in model.get_submodule(module).named_parameters(module):
            if module in blocks and weight.ndim == 2:
                shard |= {name + suffix: part.clone() for suffix, part in quantize(weight.shape).items()}
            else:
                shard[name] = draw(weight.shape)
        save_file(shard, folder / f"{module}.safetensors", metadata={"format": "pt"})
        weight_map |= dict.fromkeys(shard, f"{module}.safetensors")
    (folder / INDEX_FILE).write_text(json.dumps({"metadata": {}, "weight_map": weight_map}))
