"""Compares the training step's speed with that of TRL and Opacus, on this machine's GPU or else its CPU.

Each trainer runs in a process of its own, on the same records, LoRA and batch size. A GPU trains random
models in the shapes of Llama 3.1 8B and Llama 3.2 1B, and a CPU trains SmolLM2-135M. To run only some:

    python -m tests.bench.speed --models 8B --who ours,ours_private,best_peer
"""

import argparse
import importlib
import multiprocessing
import shutil
import sys
import tempfile
import time
import traceback
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from functools import cache, partial
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import psutil
import torch
import transformers

from contracts.task.base_model import parse_source
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.bench._speed_learner import SMALL_GPU_BYTES, train_on_simulated_gpu
from tests.bench._speed_workload import (
    BATCH_SIZE,
    MEAN_TOKENS,
    SHAPES,
    Result,
    Workload,
    write_random_llama,
)
from tests.support import simulated_cuda
from tier_local.common.errors import summarize_error
from tier_local.learning.models import model_cache

_TRAINERS: dict[str, tuple[str, str, dict[str, bool]]] = {
    "ours": ("_speed_learner", "train", {"is_private": False}),
    "ours_private": ("_speed_learner", "train", {"is_private": True}),
    "best_peer": ("_speed_rivals", "train_without_padding", {"uses_liger": True}),
    "peer_without_liger": ("_speed_rivals", "train_without_padding", {"uses_liger": False}),
    "nvflare": ("_speed_rivals", "train_as_nvflare", {}),
    "flowertune": ("_speed_rivals", "train_as_flowertune", {}),
    "opacus_hooks": ("_speed_rivals", "train_with_opacus", {"uses_ghost_clipping": False}),
    "opacus_ghost": ("_speed_rivals", "train_with_opacus", {"uses_ghost_clipping": True}),
    "ours_nf4": ("_speed_learner", "train_on_small_gpu", {}),
}
"""Each trainer's module, function and options. `peer_without_liger` also runs if `best_peer` fails."""
_OTHER_PARTS = ("counts", "round", "overhead")
_RATIOS = (
    ("vs_stock_trl", "ours", ("nvflare", "flowertune"), 2),
    ("vs_best_peer", "ours", ("best_peer", "peer_without_liger"), 1.1),
    ("private_vs_plain", "ours_private", ("ours",), 0.75),
    ("private_vs_opacus", "ours_private", ("opacus_hooks", "opacus_ghost"), 2),
)
"""A row's name, its trainer, the rivals of which the fastest counts, and its target."""
_PEAK_FLOPS = {
    "H100 80GB HBM3": 989e12,
    "H100 PCIe": 756e12,
    "H200 NVL": 835e12,
    "H200": 989e12,
    "A100": 312e12,
}
"""Dense bfloat16 FLOP/s from NVIDIA's data sheets, by a part of the GPU's name. The first match counts."""
_SMOL, _MODEL_CACHE = "135M", Path("var/models")
_RECORDS, _PATIENTS, _MEAN_TOKENS = (BATCH_SIZE, 4, 16) if TINY else (8 * BATCH_SIZE, 256, MEAN_TOKENS)
_ROUND_NOTES, _OVERHEAD_RECORDS = (100, 200) if TINY else (5000, 32_000)
_MODEL_BYTES = 20 * 10**9
_TRAINER_TIME_SHARE = 0.6
"""Of the timeout, so that a trainer that hangs leaves time for others."""
_STOP_TIMEOUT_S = 30
_MAX_TRACEBACK_CHARACTERS = 2500
_COUNTS = {
    "graph_breaks": "of torch.compile, in the whole run",
    "operators": "calls in a step",
    "padding_share": "of the tokens that the embedding layer gets",
    "passes": "in a step",
}


@dataclass(frozen=True)
class Plan:
    """What to measure.

    Attributes:
        models: Keys of `SHAPES`, or `135M`. Default: by the device.
        who: Keys of `_TRAINERS`, and `_OTHER_PARTS`. Default: all that the rows need.
        folder: Keeps the random models for further runs. Default: a temporary one, in memory if they fit.
        patients: The patients of a private step.
        timeout_s: No trainer and no round runs beyond this time from the start.
    """

    models: Sequence[str] = ()
    who: Sequence[str] = ()
    folder: Path | None = None
    patients: int = _PATIENTS
    timeout_s: float = 600

    def includes(self, name: str) -> bool:
        """Return whether one of `_OTHER_PARTS` is wanted."""
        return not self.who or name in self.who


_Results = dict[tuple[str, str], Result | None]
"""By model and trainer; None if the trainer failed."""


def run(plan: Plan | None = None) -> Iterator[Row]:
    """Yield a row for each trainer as soon as it has finished, and then the rows that have targets."""
    plan, results = plan or Plan(), _Results()
    deadline_s, has_gpu = time.monotonic() + plan.timeout_s, torch.cuda.is_available()
    with ExitStack() as stack:
        folder = plan.folder or Path(stack.enter_context(_make_model_folder()))
        models = plan.models or (["narrow"] if TINY else ["8B", "1B"] if has_gpu else [_SMOL])
        workloads = {name: _prepare(name, folder, plan.patients, has_gpu) for name in models}
        yield from _run_trainers(workloads, plan, results, deadline_s)
        yield from _compare(workloads, results)
        if plan.includes("counts"):
            yield from _count(workloads, results, plan.patients)
        if plan.includes("round"):
            yield from _measure_round(workloads, deadline_s - time.monotonic())
        if plan.includes("overhead"):
            yield _measure_overhead()


def _make_model_folder() -> tempfile.TemporaryDirectory[str]:
    fits = shutil.disk_usage("/dev/shm").free > 2 * _MODEL_BYTES
    return tempfile.TemporaryDirectory(prefix="collegium-bench-", dir="/dev/shm" if fits else "/var/tmp")


def _prepare(model: str, folder: Path, patients: int, has_gpu: bool) -> Workload:
    if model == _SMOL:
        from deploy.demo.run import DEMO_MODEL

        path = model_cache.model_path(model_cache.add(parse_source(DEMO_MODEL), _MODEL_CACHE), _MODEL_CACHE)
    else:
        write_random_llama(path := folder / model, SHAPES[model])
    if has_gpu and model != _SMOL:
        return Workload(path, "cuda:0", "bfloat16", _RECORDS, patients, 0 if TINY else 2, _MEAN_TOKENS)
    # Most CPUs are far slower in bfloat16, so the rivals get float32 too.
    return Workload(path, "cpu", "float32", BATCH_SIZE, patients, 0 if TINY else 10, _MEAN_TOKENS)


def _select_trainers(model: str, workload: Workload, plan: Plan) -> list[str]:
    if plan.who:
        names = [name for name in _TRAINERS if name in plan.who]
    elif workload.is_on_gpu:
        names = [name for name in _TRAINERS if name != "peer_without_liger"]
    else:
        names = ["ours", "nvflare", *(["ours_private", "opacus_hooks", "opacus_ghost"] if TINY else [])]
    return [name for name in names if name != "ours_nf4" or model != "1B"]


def _run_trainers(
    workloads: Mapping[str, Workload], plan: Plan, results: _Results, deadline_s: float
) -> Iterator[Row]:
    queue = [
        (model, name) for model, each in workloads.items() for name in _select_trainers(model, each, plan)
    ]
    with ExitStack() as stack:

        @cache
        def start(model: str, name: str) -> _Worker:
            return stack.enter_context(closing(_Worker(name, workloads[model])))

        while queue:
            model, name = key = queue.pop(0)
            row_name, timeout_s = (
                f"speed.{model}.{name}",
                min(_TRAINER_TIME_SHARE * plan.timeout_s, deadline_s - time.monotonic()),
            )
            if timeout_s <= 0:
                yield Row.unmeasured(row_name, "tok/s", None, "the benchmark's time was up")
                continue
            worker = start(*key)
            if queue and workloads[model].is_on_gpu:
                # The next trainer's imports need only a CPU, so the GPU need not wait for them.
                start(*queue[0])
            with closing(worker):
                outcome = worker.train(timeout_s)
            results[key] = outcome if isinstance(outcome, Result) else None
            if isinstance(outcome, Result):
                yield Row.without_target(row_name, outcome.tokens_per_s, "tok/s", _describe(outcome))
                continue
            yield Row(row_name, None, "tok/s", None, not name.startswith("ours"), f"failed: {outcome}")
            if name == "best_peer" and (model, "peer_without_liger") not in queue:
                queue.insert(0, (model, "peer_without_liger"))


class _Worker:
    """A process for one trainer, which imports its libraries at once, and trains when it is told to.

    The tiny form trains in this process instead, and raises any error.
    """

    def __init__(self, name: str, workload: Workload) -> None:
        self._arguments, context = (name, workload), multiprocessing.get_context("spawn")
        self._pipe, other_end = context.Pipe()
        self._process = context.Process(target=_serve, args=(other_end, name, workload))
        if not TINY:
            self._process.start()
        other_end.close()

    def train(self, timeout_s: float) -> Result | str:
        """Return the result, or why there is none."""
        if TINY:
            return _load_trainer(*self._arguments)()
        try:
            with suppress(BrokenPipeError):
                self._pipe.send("start")
            return self._pipe.recv() if self._pipe.poll(timeout_s) else f"no result in {timeout_s:.0f} s"
        except (EOFError, ConnectionResetError):
            return "its process ended"

    def close(self) -> None:
        """End the process and the compiler's workers, and wait until their memory is free."""
        if self._process.is_alive():
            for each in psutil.Process(self._process.pid).children(recursive=True):
                with suppress(psutil.NoSuchProcess):
                    each.kill()
            self._process.kill()
            self._process.join(_STOP_TIMEOUT_S)


def _load_trainer(name: str, workload: Workload) -> Callable[[], Result]:
    module, function, options = _TRAINERS[name]
    return partial(getattr(importlib.import_module(f"tests.bench.{module}"), function), workload, **options)


def _serve(pipe: Connection, name: str, workload: Workload) -> None:
    transformers.logging.disable_progress_bar()
    warnings.simplefilter("ignore", FutureWarning)
    warnings.filterwarnings("ignore", "Full backward hook")
    try:
        train = _load_trainer(name, workload)
        pipe.recv()
        pipe.send(train())
    except Exception as error:  # Whatever breaks one trainer, the others are still measured.
        sys.stderr.write(traceback.format_exc(limit=-8)[:_MAX_TRACEBACK_CHARACTERS] + "\n")
        pipe.send(f"{type(error).__name__}: {summarize_error(error)}")
    time.sleep(_STOP_TIMEOUT_S)  # Until `close`, which also ends this process's children.


def _describe(result: Result) -> str:
    times = f"load {result.load_s:.0f} s, warm-up {result.warm_up_s:.1f} s, timed {result.measured_s:.1f} s"
    counts = ", ".join(f"{name} {value:.3g}" for name, value in result.counts.items())
    parts = f"peak {result.peak_bytes / 1e9:.1f} GB", times, counts, result.description
    return "; ".join(filter(None, parts))


def _compare(workloads: Mapping[str, Workload], results: _Results) -> Iterator[Row]:
    on_gpu = [model for model, each in workloads.items() if each.is_on_gpu]
    for name, trainer, rivals, target in _RATIOS:
        yield _compare_speeds(f"speed.{name}", on_gpu, trainer, rivals, target, results, "a GPU")
    yield _compute_mfu(workloads.get("8B"), results.get(("8B", "ours")))
    if result := results.get(("8B", "ours_nf4")):
        how = "the 8B shape trains in nf4 when its process may take no more; the peak of its tensors"
        yield Row.at_most("speed.nf4_8b_peak_gb", result.peak_bytes / 1e9, "GB", SMALL_GPU_BYTES / 1e9, how)
    elif ("8B", "ours_nf4") in results:
        yield Row("speed.nf4_8b_peak_gb", None, "GB", SMALL_GPU_BYTES / 1e9, False, "it does not train")
    on_cpu = [model for model in workloads if model not in on_gpu]
    yield _compare_speeds(
        "speed.cpu_vs_stock_trl", on_cpu, "ours", ["nvflare"], 1.2, results, "--models 135M"
    )


def _compare_speeds(
    name: str,
    models: Sequence[str],
    trainer: str,
    rivals: Sequence[str],
    target: float,
    results: _Results,
    needs: str,
) -> Row:
    """Return the lowest ratio, over the models, of a trainer's speed to that of its fastest rival."""
    ratios, parts = [], []
    for model in models:
        speeds = {each: result.tokens_per_s for each in rivals if (result := results.get((model, each)))}
        if (ours := results.get((model, trainer))) and speeds:
            fastest = max(speeds, key=speeds.__getitem__)
            ratios.append(ours.tokens_per_s / speeds[fastest])
            parts.append(f"{model}: {ratios[-1]:.2f} × {fastest}")
        parts += [
            f"{model}: {each} failed" for each in (trainer, *rivals) if not results.get((model, each), True)
        ]
    if not ratios:
        return Row.unmeasured(name, "ratio", target, "; ".join(parts) or f"needs {needs} and both trainers")
    return Row.at_least(name, min(ratios), "ratio", target, f"tokens/s of {trainer}; {'; '.join(parts)}")


def _compute_mfu(workload: Workload | None, result: Result | None) -> Row:
    if workload is None or result is None or not workload.is_on_gpu:
        return Row.unmeasured("speed.mfu", "share", 0.5, "needs a GPU and the 8B shape")
    gpu, flops = torch.cuda.get_device_name(), result.tokens_per_s * workload.count_flops_per_token()
    how = f"8B: {flops / 1e12:.0f} model TFLOP/s on {gpu}"
    if (peak := next((value for name, value in _PEAK_FLOPS.items() if name in gpu), None)) is None:
        return Row.unmeasured("speed.mfu", "share", 0.5, f"{how}, whose peak is unknown")
    return Row.at_least("speed.mfu", flops / peak, "share", 0.5, f"{how} ÷ its peak, {peak / 1e12:.0f}")


def _count(workloads: Mapping[str, Workload], results: _Results, patients: int) -> Iterator[Row]:
    """Yield the counts of the first model's steps on a real GPU, or else of steps on the simulated one."""
    model, workload = next(iter(workloads.items()))
    plain, private, where = results.get((model, "ours")), results.get((model, "ours_private")), model
    if not workload.is_on_gpu:
        where = "4 narrow blocks with the settings of 8B, on the simulated GPU"
        with suppress(simulated_cuda.UnavailableError):
            plain = private = None
            plain, private = simulated_cuda.run(train_on_simulated_gpu, _RECORDS, patients, _MEAN_TOKENS)
    passes_name, waits_name = "speed.private_passes_per_100_patients", "speed.device_waits_per_step"
    if not (plain and private):
        how = "needs ours and ours_private on a GPU, or PyTorch's CPU build and g++ to simulate one"
        yield from (Row.unmeasured(passes_name, "", 15, how), Row.unmeasured(waits_name, "", 2, how))
        return
    how = f"bfloat16, {patients} patients of about {_MEAN_TOKENS} tokens; {where}"
    yield Row.at_most(passes_name, 100 * private.counts["passes"] / patients, "", 15, how)
    waits = plain.counts["waits"], private.counts["waits"]
    yield Row.at_most(waits_name, max(waits), "", 2, f"plain {waits[0]:g}, private {waits[1]:g}; {where}")
    for kind, result in (("plain", plain), ("private", private)):
        for name in sorted(result.counts.keys() - {"waits"}):
            yield Row.without_target(f"speed.{kind}_{name}", result.counts[name], "", _COUNTS[name])


def _measure_round(workloads: Mapping[str, Workload], timeout_s: float) -> Iterator[Row]:
    """Yield the rows of a deployed round of the first model. On a CPU, only the narrow one is fast enough."""
    from tests.bench import _speed_round

    model, workload = next(iter(workloads.items()))
    if not workload.is_on_gpu and model != "narrow":
        yield Row.unmeasured(_speed_round.ROW, "share", _speed_round.TARGET, "needs a GPU")
    elif timeout_s <= 0:
        yield Row.unmeasured(_speed_round.ROW, "share", _speed_round.TARGET, "the benchmark's time was up")
    else:
        yield from _speed_round.rows(workload, _ROUND_NOTES, timeout_s)


def _measure_overhead() -> Row:
    from tests.bench._step_overhead import measure_overhead_s

    how = f"all of a site's private step but the arithmetic, at {_OVERHEAD_RECORDS:,} records"
    return Row.at_most("speed.private_step_overhead_s", measure_overhead_s(_OVERHEAD_RECORDS), "s", 0.5, how)


def main() -> int:
    """Print the rows of the chosen models and trainers; return 1 if one missed its target."""

    def names_among(*known: str) -> dict[str, Any]:
        def parse(text: str) -> list[str]:
            if unknown := set(names := text.split(",")) - {*known}:
                raise argparse.ArgumentTypeError(
                    f"unknown: {', '.join(unknown)}; choose from {', '.join(known)}"
                )
            return names

        return {"type": parse, "default": (), "help": f"comma-separated subset of {','.join(known)}"}

    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.speed", description="Compare training speeds."
    )
    parser.add_argument("--models", **names_among(*SHAPES, _SMOL))
    parser.add_argument("--who", **names_among(*_TRAINERS, *_OTHER_PARTS))
    parser.add_argument("--folder", type=Path, help="keeps the random models, 19 GB, for further runs")
    parser.add_argument("--patients", type=int, default=_PATIENTS, help="of a private step")
    parser.add_argument(
        "--timeout-s", type=float, default=Plan.timeout_s, help="for all trainers and the round"
    )
    plan, is_met = Plan(**vars(parser.parse_args())), True
    for row in run(plan):
        # Of a selection, show only what it measured or failed to.
        if row.value is not None or row.target is None or not (plan.who and row.met):
            sys.stdout.write(f"{row}\n")
            sys.stdout.flush()
        is_met &= row.met
    return 0 if is_met else 1


if __name__ == "__main__":
    sys.exit(main())
