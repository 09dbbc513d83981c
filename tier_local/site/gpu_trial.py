"""The trials of `collegium gpu-check`: a site's own training and voting code, on synthetic notes."""

import gc
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, get_args

import torch

from collegium.common.system.checks import Check, failed, note, ok
from collegium.task_folder import BuiltTask
from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.base_model import Precision
from contracts.task.privacy import DifferentialPrivacy
from contracts.task.training import StepRange
from tier_local.common.compute import ComputeOptions
from tier_local.common.devices import describe_device, has_bfloat16, select_device
from tier_local.common.errors import InnerRoundError, summarize_error
from tier_local.learning.data.records import Message, Record
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.base import AnyKind
from tier_local.learning.models import model_cache as models
from tier_local.learning.models.auto_class import load_config
from tier_local.learning.models.float16 import overflows_in_float16
from tier_local.learning.models.model_size import get_context_length, recommend_learning_rate
from tier_local.learning.tasks.task import Task
from tier_local.learning.training.learner import Learner
from tier_local.learning.training.token_budget import DEFAULT_MICRO_BATCH_TOKENS

_CPU = torch.device("cpu")
_NOTE = (
    "Patient {0} has had a cough for {1} days, and no fever. The lungs are clear. We advise rest and fluids. "
)
_STEPS, _BATCH_SIZE, _TIMED_BATCH_SIZE = 4, 4, 32
_LONG_TASK_STEPS = 10**9
"""Only `_STEPS` of them run, but a site compiles for such a task."""
_COMPARED_TOKENS, _TIMED_TOKENS = 64, 512
"""The CPU would take too long over the length that keeps a GPU busy."""
_LOSS_TOLERANCE, _GAIN_TOLERANCE = 0.03, 0.2
"""Relative. They allow for rounding in 16 bits."""
_PEAK_TOLERANCE, _WORKSPACE_BYTES = 0.25, 128 << 20
"""The estimate leaves out the workspaces of CUDA's libraries."""
_PRIVACY = DifferentialPrivacy.model_construct(  # type: ignore[call-arg]
    unit="record", sample_rate=1.0, noise_multiplier=1e-6, max_records_per_patient=1
)
"""Without sampling and with hardly any noise, DP-SGD gives the same result on both devices."""


def build_task(model: str, model_cache: Path, folder: Path) -> BuiltTask:
    """Fetch a model, and write a LoRA task for it into a folder."""
    source, model_folder = models.fetch_for_draft(model, model_cache)
    max_tokens = min(_TIMED_TOKENS, get_context_length(model_folder) or _TIMED_TOKENS)
    settings = {
        "name": "gpu-check",
        "model": str(source),
        "adapter": {"method": "lora", "rank": 16, "alpha": 32},
        "data": {"kind": "text", "max_tokens": max_tokens, "too_long": "cut"},
        "training": {
            "steps": _STEPS,
            "batch_size": _BATCH_SIZE,
            "learning_rate": recommend_learning_rate(model_folder),
            "seed": 1,
        },
        "aggregation": {"rule": "mean"},
    }
    return Task(settings, model_cache).build(folder)


def run_trials(task: BuiltTask, model_cache: Path, device_name: str, threads: int) -> Iterator[Check]:
    """Yield a check of the device, one for each precision, one for DP-SGD, and two of the speed."""
    try:
        gpu = select_device(device_name)
    except InnerRoundError as error:
        yield failed("device", str(error))
        return
    major, minor = (properties := torch.cuda.get_device_properties(gpu)).major, properties.minor
    yield ok(
        "device", f"{describe_device(gpu)}, compute capability {major}.{minor}, CUDA {torch.version.cuda}"
    )

    spec = task.spec
    model_folder = models.find(spec.base_model, model_cache)
    assert model_folder is not None
    trials = _Trials(
        model_folder,
        spec.manifest.decode(task.adapter_file.read_bytes()),
        threads,
    )
    specs = {each: _change(spec, "base_model", precision=each) for each in get_args(Precision)}
    for name, variant in (specs | {"DP-SGD": spec.model_copy(update={"privacy": _PRIVACY})}).items():
        if name == "bfloat16" and not has_bfloat16(gpu):
            yield note(name, "not checked, because this GPU lacks it; use float16")
        elif name == "float16" and overflows_in_float16(load_config(model_folder)):
            yield note(name, "not checked, because this model overflows in it")
        else:
            try:
                results = [*trials.compare(variant, gpu), *trials.measure(variant, gpu)]
            except Exception as error:  # The report is there to show whatever a GPU's libraries raise.
                results = [(False, f"{type(error).__name__}: {summarize_error(error)}")]
            detail = "; ".join(text if is_ok else f"WRONG: {text}" for is_ok, text in results)
            yield (ok if all(is_ok for is_ok, _ in results) else failed)(name, detail)
    for name, privacy in (("speed", None), ("private speed", _PRIVACY)):
        variant = specs["bfloat16" if has_bfloat16(gpu) else "float16"].model_copy(
            update={"privacy": privacy}
        )
        try:
            yield trials.compare_speed(name, variant, gpu)
        except Exception as error:  # As above.
            yield failed(name, f"{type(error).__name__}: {summarize_error(error)}")


@dataclass(frozen=True)
class _Reference:
    """The adapter that the CPU has trained, the initial loss, and the amount by which that has fallen."""

    adapter: Tensors
    loss_nats: float
    gain_nats: float


class _Trials:
    """Each trial yields whether a result is as expected, and its description."""

    def __init__(self, model_folder: Path | None, initial: Tensors, threads: int) -> None:
        self._model_folder, self._initial, self._threads = model_folder, initial, threads
        self._references: dict[tuple[str, bool], _Reference] = {}

    def compare(self, spec: TaskSpec, gpu: torch.device) -> Iterator[tuple[bool, str]]:
        """Vote on the CPU's adapter, and train the same one."""
        spec = _change(spec, "data", max_tokens=min(spec.data.max_tokens or 0, _COMPARED_TOKENS))
        cpu, run = self._train_on_cpu(spec), self._start(spec, gpu)
        losses = run.vote({"initial": self._initial, "cpu": cpu.adapter, "gpu": run.train(self._initial)})
        for name, found, expected, tolerance in (
            ("loss", losses["initial"], cpu.loss_nats, _LOSS_TOLERANCE),
            ("vote", losses["initial"] - losses["cpu"], cpu.gain_nats, _GAIN_TOLERANCE),
            ("gain of training", losses["initial"] - losses["gpu"], cpu.gain_nats, _GAIN_TOLERANCE),
        ):
            yield abs(found - expected) < tolerance * expected, f"{name} {found:.3f} (CPU {expected:.3f})"

    def measure(self, spec: TaskSpec, gpu: torch.device) -> Iterator[tuple[bool, str]]:
        """Train on records of full length, for the peak of memory and the speed."""
        gc.collect()
        before_bytes = torch.cuda.memory_allocated(gpu)
        run = self._start(spec, gpu, micro_batch_tokens=DEFAULT_MICRO_BATCH_TOKENS)
        torch.cuda.reset_peak_memory_stats(gpu)
        tokens_per_s = run.measure_tokens_per_s(self._initial)
        peak_bytes, cost = run.learner.measure_peak_bytes() - before_bytes, run.kind.estimate_cost(spec)
        estimate_bytes = cost["weight_bytes"] + cost["step_memory_bytes"]
        fits = peak_bytes <= (1 + _PEAK_TOLERANCE) * estimate_bytes + _WORKSPACE_BYTES
        yield fits, f"peak {peak_bytes / 1e6:,.0f} MB (estimate {estimate_bytes / 1e6:,.0f})"
        yield True, f"{tokens_per_s:,.0f} tokens per second"

    def compare_speed(self, name: str, spec: TaskSpec, gpu: torch.device) -> Check:
        """Time the paths that a long task gets, and the plain path, on records of mixed lengths."""
        spec, speeds = _change(spec, "training", steps=_LONG_TASK_STEPS, batch_size=_TIMED_BATCH_SIZE), []
        for uses_fast_paths in (False, True):
            gc.collect()
            run = self._start(spec, gpu, is_mixed=True, uses_fast_paths=uses_fast_paths)
            speeds.append(run.measure_tokens_per_s(self._initial))
            step = run.learner.describe_step() or ""
            del run
        detail = f"{speeds[1]:,.0f} tokens per second, and {speeds[0]:,.0f} on the plain path; {step}"
        return (note if "not used" in step else ok)(name, detail)

    def _train_on_cpu(self, spec: TaskSpec) -> _Reference:
        # Most CPUs are very slow in 16 bits. Only quantization changes the model by more than rounding.
        precision = "nf4" if spec.base_model.precision == "nf4" else "float32"
        if (key := (precision, spec.has_noisy_updates)) not in self._references:
            run = self._start(_change(spec, "base_model", precision=precision), _CPU)
            losses = run.vote({"initial": self._initial, "cpu": (adapter := run.train(self._initial))})
            self._references[key] = _Reference(adapter, losses["initial"], losses["initial"] - losses["cpu"])
        return self._references[key]

    def _start(
        self, spec: TaskSpec, device: torch.device, *, is_mixed: bool = False, **options: Any
    ) -> "_Run":
        kind = load_kind(spec.data, self._model_folder)
        notes = (
            _NOTE.format(at, at + 2) * (1 + at % 16 if is_mixed else _TIMED_TOKENS)
            for at in range(spec.training.batch_size)
        )
        examples = kind.encode([Record((Message(role="user", content=each),), 0) for each in notes]).examples
        return _Run(kind, Learner(kind, spec, ComputeOptions(device, self._threads, **options)), examples)


@dataclass(frozen=True)
class _Run:
    """A model on one device, with one batch of examples."""

    kind: AnyKind
    learner: Learner
    examples: list[Any]

    def train(self, parent: Tensors) -> Tensors:
        patients = [[index] for index in range(len(self.examples))]
        steps = StepRange(0, _STEPS, _STEPS)
        return self.learner.train(
            parent, self.examples, "1", 1, lambda *_: None, steps, patients=patients
        ).tensors

    def measure_tokens_per_s(self, parent: Tensors) -> float:
        # The first passes load or compile kernels.
        self.train(parent)
        start_s = time.perf_counter()
        self.train(parent)
        return _STEPS * sum(int(each.length) for each in self.examples) / (time.perf_counter() - start_s)

    def vote(self, adapters: Mapping[str, Tensors]) -> dict[str, float]:
        # Without the clipping of a vote's sums, which would hide a difference.
        losses = self.learner.evaluate_per_example(adapters, self.examples, lambda *_: None)
        return {name: float(each.mean()) for name, each in losses.items()}


def _change(spec: TaskSpec, section: str, **changes: object) -> TaskSpec:
    return spec.model_copy(update={section: getattr(spec, section).model_copy(update=changes)})
