"""Times Collegium's own `Learner` for the benchmark `speed`, and counts what a step makes the device do."""

import tempfile
import warnings
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import numpy as np
import torch
from torch._dynamo.utils import counters as dynamo_counters

from contracts.task import TaskSpec
from contracts.task.defaults import merge_settings
from contracts.task.draft import Draft
from tests.bench._speed_workload import (
    ALPHA,
    BATCH_SIZE,
    MAX_TOKENS,
    RANK,
    SHAPES,
    Clock,
    Result,
    Workload,
    write_random_llama,
)
from tests.support import simulated_cuda
from tests.support.simulated_cuda.shapes_only import write_hollow_llama
from tier_local.common.compute import ComputeOptions
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.base import DraftRequest
from tier_local.learning.kinds.language.suggestions import suggest_settings
from tier_local.learning.training.learner import Learner

SMALL_GPU_BYTES = 16 * 10**9
"""What PyTorch can allocate on a GPU of 16 GiB, beside CUDA's context."""
_PLAIN_STEPS, _PRIVATE_STEPS = 1000, 50
"""A task's steps per round, of which only the first are taken. They decide whether compiling pays."""
_SYNC_WARNING = "called a synchronizing CUDA operation"


class _Measured(BaseException):
    """Ends the training. It is no `Exception`, so that the learner does not take it for a record's error."""


def draft_spec(workload: Workload, *, is_private: bool) -> TaskSpec:
    """Return the task that a draft chooses for the model, with the benchmark's LoRA and batch size."""
    request = DraftRequest({"data": {}}, [], {}, workload.folder, False, lambda _: None, is_private)
    changes = {
        "name": "speed",
        "model": "folder:speed",
        "base_model": {"precision": workload.precision},
        "adapter": {
            "rank": RANK,
            "alpha": ALPHA,
            "target_modules": "all_linear",
            "layers_to_transform": "all",
        },
        "data": {"max_tokens": MAX_TOKENS},
    }
    if is_private:
        # Every step takes all patients, so its tokens are known, and are the same as Opacus's.
        privacy = {"epsilon": 8, "unit": "patient", "sample_rate": 1.0, "noise_multiplier": 1.0}
        changes |= {"hospital_size": workload.patients, "privacy": privacy}
        changes |= {"training": {"steps": _PRIVATE_STEPS}}
    else:
        changes |= {"hospital_size": _PLAIN_STEPS * BATCH_SIZE}
        changes |= {"training": {"steps": _PLAIN_STEPS, "batch_size": BATCH_SIZE, "epochs": False}}
    return Draft.parse(merge_settings(suggest_settings(request), changes)).to_spec()


def train(workload: Workload, *, is_private: bool, spec: TaskSpec | None = None) -> Result:
    """Run `Learner.train` until the clock has enough.

    The result counts `passes`, `padding_share` and `graph_breaks`; on a GPU also `waits`, and on the
    simulated one `operators`.
    """
    spec = spec or draft_spec(workload, is_private=is_private)
    examples = workload.build_examples(workload.patients if is_private else workload.records)
    epoch_steps = 1 if is_private else len(examples) // BATCH_SIZE
    clock, steps_done = Clock(workload, examples), 0
    learner = Learner(
        load_kind(spec.data, workload.folder), spec, ComputeOptions(torch.device(workload.device))
    )
    adapter, random = learner.model.adapter, np.random.default_rng(0)
    parent = {
        name: 0.01 * random.standard_normal(each.shape, np.float32)
        for name, each in adapter.parameters.items()
    }
    embedding = next(each for each in adapter.module.modules() if isinstance(each, torch.nn.Embedding))
    embedding.register_forward_hook(lambda _, inputs, __: clock.counts.update(tokens=inputs[0].numel()))

    def on_progress(done: int, _total: int) -> None:
        nonlocal steps_done
        if done == steps_done:
            clock.counts["passes"] += 1
            return
        steps_done = done
        if done % epoch_steps == 0 and (clock.end_epoch(take_counts) or done == spec.training.steps):
            raise _Measured

    with _count_device_calls(workload) as take_counts, suppress(_Measured):
        clock.start()
        patients = [[index] for index in range(len(examples))] if is_private else None
        learner.train(parent, examples, "seed", 1, on_progress, patients=patients)
    counts = {name: count / (clock.epochs * epoch_steps) for name, count in clock.counts.items()}
    if tokens := counts.pop("tokens", 0):
        counts["padding_share"] = 1 - sum(each.length for each in examples) / (epoch_steps * tokens)
    counts["graph_breaks"] = dynamo_counters["graph_break"].total()
    return clock.summarize(learner.describe_step() or "", counts)


def train_on_small_gpu(workload: Workload) -> Result:
    """Train in nf4, in the memory of a GPU of 16 GB."""
    total_bytes = torch.cuda.get_device_properties(0).total_memory
    torch.cuda.set_per_process_memory_fraction(min(1.0, SMALL_GPU_BYTES / total_bytes))
    return train(replace(workload, precision="nf4", min_measured_s=0), is_private=False)


def train_on_simulated_gpu(records: int, patients: int, mean_tokens: int) -> tuple[Result, Result]:
    """Take plain and private steps of a narrow model, with the settings that a draft chooses for 8B."""
    with tempfile.TemporaryDirectory(prefix="collegium-bench-") as name:
        large = Workload(Path(name, "8B"), "cuda:0", "bfloat16", records, patients, 0, mean_tokens)
        narrow = replace(large, folder=Path(name, "narrow"))
        write_hollow_llama(large.folder, SHAPES["8B"])
        write_random_llama(narrow.folder, SHAPES["narrow"])
        plain, private = (
            train(narrow, is_private=each, spec=draft_spec(large, is_private=each)) for each in (False, True)
        )
    return plain, private


@contextmanager
def _count_device_calls(workload: Workload) -> Iterator[Callable[[], dict[str, int]]]:
    """Yield a function that returns the counts since its last call."""
    if not workload.is_on_gpu:
        yield dict
    elif simulated_cuda.is_enabled():
        yield _take_simulated_counts
    else:
        counts, show = Counter[str](), warnings.showwarning

        def count_or_show(message: Warning | str, *arguments: object) -> None:
            if _SYNC_WARNING in str(message):
                counts["waits"] += 1
            else:
                show(message, *arguments)

        with warnings.catch_warnings():
            warnings.filterwarnings("always", _SYNC_WARNING)
            warnings.showwarning = count_or_show
            torch.cuda.set_sync_debug_mode("warn")
            try:
                yield lambda: {"waits": counts.pop("waits", 0)}
            finally:
                torch.cuda.set_sync_debug_mode("default")


def _take_simulated_counts() -> dict[str, int]:
    counts = simulated_cuda.take_counts()
    return {"operators": counts.operators.total(), "waits": counts.syncs.total()}
