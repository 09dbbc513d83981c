"""Measures how busy a deployed round keeps its hospital's GPU, for the benchmark `speed`.

An NVFlare server and one sandboxed site train the task that `draft` gives for the hospital's notes. Both are
running when the round starts, but the site has neither loaded the model nor read its records.
"""

import ctypes
import json
import multiprocessing
import os
import string
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import numpy as np

from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.bench._speed_workload import Workload, count_prompt_tokens, draw_lengths
from tests.support import simulated_cuda
from tests.support.federation import Federation, provision
from tests.support.flower_rig import until
from tests.support.local_world import LocalWorld, start
from tier_local.common.report import JobStage, Progress
from tier_local.learning.models import model_cache, model_sources
from tier_local.learning.tasks.drafting import draft
from tier_local.nvflare.runners.participant import LOG_FILE

ROW, TARGET = "speed.gpu_busy_share", 0.9
_SITE = "hospital-1"
_SAMPLE_INTERVAL_S = 0.05
_START_TIMEOUT_S = 90
_LOADED_SHARE = 0.98
_LOG_CHARACTERS = 1500


class _Sample(NamedTuple):
    time_s: float
    busy_share: float
    memory_bytes: int
    progress: Progress | None


@dataclass(frozen=True)
class _Timeline:
    """A round's samples, from its start to the end of the site's last step."""

    samples: list[_Sample]

    def find_s(self, has_happened: Callable[[_Sample], object]) -> float | None:
        """Return the time of the first sample that shows an event."""
        return next((each.time_s for each in self.samples if has_happened(each)), None)

    def compute_busy_share(self, start_s: float = 0) -> float:
        """Return the GPU's mean utilisation from a time on."""
        times_s = np.array([0, *(each.time_s for each in self.samples)]).clip(start_s)
        busy_s = np.diff(times_s) @ [each.busy_share for each in self.samples]
        return float(busy_s / max(times_s[-1] - start_s, _SAMPLE_INTERVAL_S))


def rows(workload: Workload, notes: int, timeout_s: float) -> Iterator[Row]:
    """Yield the round's duration with its timeline, and on a real GPU the shares in which that was busy.

    Raises:
        RuntimeError: The round failed.
        TimeoutError: The time was up.
    """
    deadline_s = time.monotonic() + timeout_s
    has_gpu = workload.is_on_gpu and not simulated_cuda.is_enabled()
    read_gpu = _open_nvml() if has_gpu else lambda: (0.0, 0)
    # Beside the model, whose files the cache links to.
    with tempfile.TemporaryDirectory(prefix="round-", dir=workload.folder.parent) as folder:
        world = LocalWorld(Path(folder))
        if TINY:
            _build_task(world, workload, notes)
        else:
            # Building loads the model onto the GPU, which a process that ends gives back entirely.
            with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
                process.submit(_build_task, world, workload, notes).result()
        federation = provision(world, (_SITE,), threads=len(os.sched_getaffinity(0)))
        federation.network_file(world.network_file.name)
        try:
            for name in ("server", _SITE):
                federation.start(name)
            until(partial(_is_connected, federation), _START_TIMEOUT_S, "the site")
            timeline = _run_round(federation, read_gpu, deadline_s)
        except Exception as error:
            # The logs are about to be deleted.
            for name, kit in federation.kits.items():
                for log in filter(Path.exists, (kit.folder / "serve.log", kit.folder / LOG_FILE)):
                    error.add_note(f"{name}'s {log.name} ends with:\n{log.read_text()[-_LOG_CHARACTERS:]}")
            raise
        finally:
            federation.stop()
        spec = world.spec
    weight_bytes = sum(each.stat().st_size for each in workload.folder.glob("*.safetensors"))
    idle_bytes, end_s = timeline.samples[0].memory_bytes, timeline.samples[-1].time_s
    first_step_s = timeline.find_s(lambda each: _count_steps(each) >= 1)
    events = {
        "the site starts loading": timeline.find_s(lambda each: each.progress),
        "the weights are on the GPU": timeline.find_s(
            lambda each: each.memory_bytes - idle_bytes >= _LOADED_SHARE * weight_bytes
        ),
        "the records are read and step 1 is done": first_step_s,
        "step 2": timeline.find_s(lambda each: _count_steps(each) >= 2),
        f"step {spec.training.steps}": end_s,
    }
    how = (
        f"{notes:,} notes, {spec.training.batch_size:,} patients in a step, "
        f"an adapter of {spec.manifest.file_bytes / 1e6:.1f} MB; "
    ) + ", ".join(f"{at_s:.1f} s: {event}" for event, at_s in events.items() if at_s is not None)
    yield Row.without_target("speed.round_s", end_s, "s", how)
    if not has_gpu:
        yield Row.unmeasured(ROW, "share", TARGET, "needs a GPU")
        return
    how = "the same after the first step"
    yield Row.at_least(
        ROW, timeline.compute_busy_share(), "share", TARGET, "NVML's utilisation in that round"
    )
    yield Row.without_target(f"{ROW}.steps", timeline.compute_busy_share(first_step_s or 0), "share", how)


def _build_task(world: LocalWorld, workload: Workload, notes: int) -> None:
    """Write the hospital's notes, one for each patient, and build their draft. A letter is a token."""
    random, letters, records = np.random.default_rng(0), list(string.ascii_lowercase + 5 * " "), []
    for number, length in enumerate(draw_lengths(notes, workload.mean_tokens)):
        text, cut = "".join(random.choice(letters, length)), count_prompt_tokens(length)
        turns = [
            {"role": "user", "content": f"{text[:cut]}?"},
            {"role": "assistant", "content": f"{text[cut:]}."},
        ]
        records.append({"messages": turns, "patient": f"{number:032x}"})
    world.hospital(1).mkdir(parents=True)
    (world.hospital(1) / "train.jsonl").write_text("".join(json.dumps(each) + "\n" for each in records))
    # Copying the weights and trying them on the CPU would take longer than the round.
    with (
        patch.object(model_sources, "copy_model", partial(model_sources.copy_model, put=os.link)),
        patch.object(model_cache, "require_usable"),
    ):
        task = draft(
            records, workload.folder, patient="patient", model_cache=world.model_cache, warn=lambda _: None
        )
    task.build(world.spec_file.parent)


def _is_connected(federation: Federation) -> bool:
    if ended := [name for name, process in federation.processes.items() if process.poll() is not None]:
        raise RuntimeError(f"{' and '.join(ended)} ended before the round")
    return federation.all_sites_connected()


def _run_round(
    federation: Federation, read_gpu: Callable[[], tuple[float, int]], deadline_s: float
) -> _Timeline:
    world, progress_file = federation.world, federation.site_file(_SITE).progress_file
    samples, steps, progress = list[_Sample](), world.spec.training.steps, None
    start_s, job = time.monotonic(), start(world.job("train", world.folder / "trained"))
    with ThreadPoolExecutor(1) as reader:
        output = reader.submit(job.communicate)
        try:
            while not output.done():
                if time.monotonic() > deadline_s:
                    raise TimeoutError(f"the round did not end in time; its progress: {progress}")
                time.sleep(_SAMPLE_INTERVAL_S)
                with suppress(FileNotFoundError):
                    progress = Progress.model_validate_json(progress_file.read_bytes())
                if not samples or _count_steps(samples[-1]) < steps:
                    samples.append(_Sample(time.monotonic() - start_s, *read_gpu(), progress))
        finally:
            job.kill()
    if job.returncode != 0:
        raise RuntimeError(f"the round failed: {output.result()[1]}")
    return _Timeline(samples)


def _count_steps(sample: _Sample) -> int:
    return sample.progress.done if sample.progress and sample.progress.stage is JobStage.TRAINING else 0


def _open_nvml() -> Callable[[], tuple[float, int]]:
    """Return a function that reads the share of recent time in which the GPU ran a kernel, and its memory."""
    library, device = ctypes.CDLL("libnvidia-ml.so.1"), ctypes.c_void_p()

    def call(name: str, *arguments: object) -> None:
        if code := getattr(library, name)(*arguments):
            raise RuntimeError(f"{name} failed with NVML's error {code}")

    def read() -> tuple[float, int]:
        percents, memory_bytes = (ctypes.c_uint * 2)(), (ctypes.c_ulonglong * 3)()
        call("nvmlDeviceGetUtilizationRates", device, percents)
        call("nvmlDeviceGetMemoryInfo", device, memory_bytes)
        (kernel_percent, _), (_, _, used_bytes) = percents, memory_bytes
        return kernel_percent / 100, used_bytes

    call("nvmlInit_v2")
    first = os.environ.get("CUDA_VISIBLE_DEVICES", "0").partition(",")[0]
    if first.isdigit():
        call("nvmlDeviceGetHandleByIndex_v2", int(first), ctypes.byref(device))
    else:
        call("nvmlDeviceGetHandleByUUID", first.encode(), ctypes.byref(device))
    read()
    return read
