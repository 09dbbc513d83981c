"""Measures a training step's GPU memory, on the simulated GPU.

Large models run without arithmetic. The bytes are those of live tensors, without CUDA's context or
fragmentation. The functions that start with `measure_` need a process with the simulated GPU.
"""

import contextlib
import gc
import json
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import torch

from contracts.adapter.manifest import Manifest
from contracts.task import TaskSpec
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.support import simulated_cuda
from tests.support.devices import make_hospital
from tests.support.local_policies import approve_if_open
from tests.support.one_hospital import CHAT, make_task, run_request
from tests.support.replies import decode_success
from tests.support.simulated_cuda.shapes_only import LLAMA_8B, without_arithmetic, write_hollow_llama
from tests.support.task_specs import changed, task_spec
from tier_local.common.compute import ComputeOptions
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.language.encoding import Example
from tier_local.learning.training.learner import Learner
from tier_local.learning.training.token_budget import DEFAULT_MICRO_BATCH_TOKENS
from tier_local.site.doctor import check_task
from tier_local.site.idle import return_freed_memory

_GPU = torch.device("cuda:0")
_PROMPT_TOKENS, _SHARED_TOKENS = 64, 35
_LLAMA_1B = LLAMA_8B | {"hidden_size": 2048, "intermediate_size": 8192, "num_hidden_layers": 16}
_SMOL_135M = {
    "vocab_size": 49_152,
    "hidden_size": 576,
    "intermediate_size": 1536,
    "num_hidden_layers": 30,
    "num_attention_heads": 9,
    "num_key_value_heads": 3,
}


@dataclass(frozen=True)
class Step:
    """A task with LoRA on a Llama of some shape, whose records all have `tokens`."""

    description: str
    shape: Mapping[str, int]
    precision: str
    tokens: int
    batch_size: int
    gradient_checkpointing: bool
    lora: Mapping[str, Any] = field(default_factory=lambda: {"rank": 16})

    def build_spec(self) -> TaskSpec:
        """Return the task, with a placeholder for its manifest."""
        return task_spec(
            base_model=task_spec().base_model.model_dump(mode="json") | {"precision": self.precision},
            adapter={"method": "lora", "alpha": 32, **self.lora},
            data=CHAT | {"max_tokens": self.tokens},
            training={
                "steps": 2,
                "batch_size": self.batch_size,
                "learning_rate": 2e-4,
                "gradient_checkpointing": self.gradient_checkpointing,
                "seed": 1,
            },
        )

    def build_examples(self) -> list[Example]:
        """Return the examples of two steps. They start alike, as with a chat template."""
        rows = np.random.default_rng(0).integers(1, 250, (2 * self.batch_size, self.tokens), np.int32)
        rows[:, :_SHARED_TOKENS] = rows[0, :_SHARED_TOKENS]
        return [Example(row, np.arange(self.tokens) >= _PROMPT_TOKENS, 0) for row in rows]


@dataclass(frozen=True)
class StepResult:
    """The predicted and the measured bytes, each for the weights and for the rest."""

    estimate: tuple[float, float]
    peak: tuple[int, int]


_EXAMPLE = Step(
    "Llama 3.1 8B's shape in nf4, as in examples/flowertune-medical",
    LLAMA_8B | ({"num_hidden_layers": 1} if TINY else {}),
    "nf4",
    512,
    16,
    True,
    {"rank": 32, "target_modules": ["q_proj", "v_proj"]},
)
_OTHER_STEPS = {
    "8b_long": Step("the same shape in bfloat16, 4,096 tokens", LLAMA_8B, "bfloat16", 4096, 2, True),
    "1b": Step("a 1B shape in bfloat16, no checkpointing", _LLAMA_1B, "bfloat16", 1024, 2, False),
    "135m": Step("SmolLM2-135M's shape in float32, no checkpointing", _SMOL_135M, "float32", 256, 8, False),
}


def rows() -> Iterator[Row]:
    """Yield the rows `gpu.estimate_vs_peak` and `gpu.round_vs_doctor_peak`."""
    calls = [partial(measure_step, _EXAMPLE), measure_doctor_and_round]
    # The tiny form saves a process's imports.
    example, (doctor_bytes, round_bytes) = (
        simulated_cuda.run(_call_each, calls) if TINY else map(simulated_cuda.run, calls)
    )
    yield _compare_estimate("gpu.estimate_vs_peak", _EXAMPLE, example)
    how = (
        f"peak of a tiny model's round and vote on records of mixed lengths, {round_bytes / 1e6:.1f} MB, "
        f"÷ that of the doctor's trial, {doctor_bytes / 1e6:.1f} MB"
    )
    yield Row.at_most("gpu.round_vs_doctor_peak", round_bytes / doctor_bytes, "ratio", 1.1, how)
    for name, step in ({} if TINY else _OTHER_STEPS).items():
        yield _compare_estimate(f"gpu.estimate_vs_peak.{name}", step, simulated_cuda.run(measure_step, step))


def _call_each(calls: Sequence[Callable[[], Any]]) -> list[Any]:
    return [call() for call in calls]


def measure_step(step: Step) -> StepResult:
    """Train two steps with the built-in learner."""
    spec = step.build_spec()
    gc.collect()
    before_bytes = torch.cuda.memory_allocated()

    with _hollow_model(step) as folder:
        # The comparison with the plain path needs real values.
        with (
            without_arithmetic(),
            patch("tier_local.learning.kinds.language.trials.require_close"),
        ):
            # The passes for which the estimate is made, although this GPU has room for larger ones.
            compute = ComputeOptions(_GPU, 1, micro_batch_tokens=DEFAULT_MICRO_BATCH_TOKENS)
            learner = Learner(kind := load_kind(spec.data, folder), spec, compute)
            if step.gradient_checkpointing:
                learner.get_budget().max_stored_tokens = 0
            parameters = learner.model.adapter.parameters
            parent = {name: np.zeros(each.shape, np.float32) for name, each in parameters.items()}
            gc.collect()
            weight_bytes = torch.cuda.memory_allocated() - sum(each.nbytes for each in parameters.values())
            torch.cuda.reset_peak_memory_stats()
            learner.train(parent, step.build_examples(), "seed", 1, lambda *_: None)
        cost = kind.estimate_cost(
            changed(spec, manifest=Manifest.from_tensors(parent).model_dump(mode="json"))
        )
    peak = weight_bytes - before_bytes, torch.cuda.max_memory_allocated() - weight_bytes
    return StepResult((cost["weight_bytes"], cost["step_memory_bytes"]), peak)


def measure_doctor_and_round() -> tuple[int, int]:
    """Return the peak bytes of the doctor's trial, and of a round and a vote on the same records.

    The long records come last. The longest one fills only half of a micro-batch, and the others all of it.
    """
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        training = {"steps": 4, "batch_size": 8, "learning_rate": 0.01, "seed": 1}
        with patch.dict("deploy.demo.random_llama._CONFIG", max_position_embeddings=600):
            spec = changed(make_task(folder, "builtin"), data=CHAT | {"max_tokens": 600}, training=training)
        site, random = make_hospital(folder, "cuda").site_file(), np.random.default_rng(0)
        texts = ("".join(random.choice(list("abcdef"), each)) for each in [12] * 25 + [490] * 6 + [520])
        turns = (
            [{"role": "user", "content": each[:8]}, {"role": "assistant", "content": each[8:]}]
            for each in texts
        )
        lines = "".join(json.dumps({"messages": each}) + "\n" for each in turns)
        for file in ("train.jsonl", "heldout.jsonl"):
            (site.data_folder / file).write_text(lines)
        approve_if_open(site.policy_file, spec)
        peaks: list[int] = []
        with _track_peak(peaks):
            *_, trial = check_task(site, spec)
        if (trial.name, trial.state) != ("trial round", "ok"):
            raise RuntimeError(trial.detail)
        with _track_peak(peaks):
            for kind in ("train", "evaluate"):
                decode_success(
                    run_request(site, spec, kind, (folder / "task/adapter.safetensors").read_bytes())
                )
    return peaks[0], peaks[1]


@contextlib.contextmanager
def _track_peak(peaks: list[int]) -> Iterator[None]:
    # cuBLAS's workspaces must count in every block, and not only in the first.
    return_freed_memory()
    torch.cuda.reset_peak_memory_stats()
    before_bytes = torch.cuda.memory_allocated()
    yield
    peaks.append(torch.cuda.max_memory_allocated() - before_bytes)


@contextlib.contextmanager
def _hollow_model(step: Step) -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as name:
        write_hollow_llama(Path(name), step.shape)
        yield Path(name)


def _compare_estimate(name: str, step: Step, result: StepResult) -> Row:
    estimate, peak = (
        " + ".join(f"{part / 1e9:.2f}" for part in each) for each in (result.estimate, result.peak)
    )
    ratio = sum(result.estimate) / sum(result.peak)
    how = f"{step.description}: weights + step, estimated {estimate} GB ÷ measured {peak} GB; at least 0.9"
    return Row(name, round(ratio, 4), "ratio", 1.4, 0.9 <= ratio <= 1.4, how)
