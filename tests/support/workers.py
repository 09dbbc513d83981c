"""A site with workers, and their comparison with one process; shared by the CPU and GPU tests."""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np
import psutil
import pytest
import tomlkit
import torch
from tenacity import Retrying, retry_if_not_result, stop_after_delay, wait_fixed

from contracts.adapter.manifest import Manifest, Tensors
from tests.support.chat_task import ChatTask
from tests.support.devices import ADAPTERS, make_hospital
from tests.support.task_specs import changed
from tier_local.common.compute import ComputeOptions
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.language.encoding import Example
from tier_local.learning.models.language_model import load_model
from tier_local.learning.training.adapters import create_initial_adapter
from tier_local.learning.training.learner import Learner
from tier_local.nvflare.provisioning.hospital import HospitalSettings
from tier_local.site.policy.schema import ResourceLimits
from tier_local.site.workers.agent import WorkerPlan
from tier_local.site.workers.group import WorkerGroup
from tier_local.site.workers.remote_learner import RemoteLearner
from tier_local.site.workers.settings import Parallelism, WorkerSettings

LORA = {"method": "lora", **ADAPTERS["lora"]}
CASES: dict[str, dict[str, Any]] = {
    **{method: {"adapter": {"method": method, **options}} for method, options in ADAPTERS.items()},
    "uneven_micro_batches": {"micro_batch_size": 2},
    "uneven_token_budget": {"micro_batch_tokens": 60},
    "idle_rank": {"batch_size": 1},
    "gradient_checkpointing": {"gradient_checkpointing": True, "micro_batch_size": 2},
    "activation_cache": {"steps": 8, "adapter": LORA | {"layers_to_transform": [1]}},
}
NO_LIMITS = ResourceLimits(max_memory_bytes=None, gpu_memory_fraction=1.0)


def ignore(*_: object) -> None:
    """Do nothing, as a callback."""


def wait_until(condition: Callable[[], Any], timeout_s: float = 120) -> Any:
    """Return the condition's first true value."""
    return Retrying(retry=retry_if_not_result(bool), stop=stop_after_delay(timeout_s), wait=wait_fixed(0.2))(
        condition
    )


def make_hospital_with_workers(folder: Path, device: str, workers: dict[str, Any]) -> HospitalSettings:
    """Set up a hospital whose `hospital.toml` has this `[workers]` table."""
    make_hospital(folder, device)
    with (folder / "hospital.toml").open("a") as file:
        file.write(tomlkit.dumps({"workers": workers}))
    return HospitalSettings.read(folder / "hospital.toml")


def start_two_workers(context: ChatTask, device: str) -> WorkerGroup:
    """Start two sandboxed workers that may read the context's model."""
    settings = WorkerSettings(per_machine=2, timeout_seconds=300)
    plan = WorkerPlan(settings=settings, device=device, threads=1, model_cache=context.model_folder)
    return WorkerGroup(plan, NO_LIMITS, ignore)


def find_workers(folder: Path) -> list[psutil.Process]:
    """Return the launchers, agents and ranks whose models are in `folder`, oldest first."""
    found = []
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            command = " ".join(process.cmdline())
            if "tier_local.site.workers." in command and f"{folder}{os.sep}" in command:
                found.append(process)
    return sorted(found, key=psutil.Process.create_time)


def assert_close(actual: Tensors, expected: Tensors, origin: Tensors | None, tolerance: float = 1e-3) -> None:
    """Assert that two adapters differ by a small fraction of their distance from `origin`, or from zero."""

    def flatten(tensors: Tensors | None) -> Any:
        return 0 if tensors is None else np.concatenate([tensors[name].ravel() for name in expected])

    error = np.linalg.norm(flatten(actual) - flatten(expected))
    assert error < tolerance * np.linalg.norm(flatten(expected) - flatten(origin))


class Comparison:
    """The same task on workers and in this process, with eleven examples of different lengths."""

    def __init__(
        self,
        group: WorkerGroup,
        context: ChatTask,
        strategy: Parallelism,
        adapter: dict[str, Any] = LORA,
        precision: str = "float32",
        micro_batch_tokens: int | None = None,
        **training: object,
    ) -> None:
        folder = context.model_folder
        spec = changed(
            context.spec,
            adapter=adapter,
            base_model=context.spec.base_model.model_dump(mode="json") | {"precision": precision},
            training={"steps": 4, "batch_size": 5, "learning_rate": 0.003, "seed": 1} | training,
        )
        model = load_model(folder, "float32", torch.device("cpu"))
        self.parent = create_initial_adapter(spec.adapter, model, seed=1)
        self.spec = spec = changed(spec, manifest=Manifest.from_tensors(self.parent).model_dump(mode="json"))
        self.alone = Learner(
            load_kind(spec.data, folder), spec, ComputeOptions(torch.device(group.device_type), 1)
        )
        self.workers = RemoteLearner(
            group,
            folder,
            spec,
            strategy,
            ComputeOptions(torch.device("cpu"), 1, micro_batch_tokens=micro_batch_tokens),
            ignore,
        )
        random = np.random.default_rng(1)
        self.examples = [
            Example(random.integers(1, 100, length, np.int32), np.arange(length) > 2, 0)
            for length in range(5, 60, 5)
        ]

    def check(self, tolerance: float = 1e-3) -> None:
        """Assert that training, gradients and votes agree within rounding."""
        expected, actual = (
            each.train(self.parent, self.examples, "seed", 1, ignore) for each in (self.alone, self.workers)
        )
        assert_close(actual.tensors, expected.tensors, self.parent, tolerance)
        assert actual.last_loss_nats == pytest.approx(expected.last_loss_nats, rel=tolerance / 100)
        assert (actual.trained_tokens, actual.dropped_examples) == (expected.trained_tokens, 0)
        # AdamW hides an error in the gradient's scale.
        batch = [0, 1, 2, 3, 0]
        exact, summed = (
            each.compute_gradient(expected.tensors, self.examples, batch, ignore)
            for each in (self.alone, self.workers)
        )
        assert_close(summed.tensors, exact.tensors, None, tolerance)
        assert summed.records_per_loss == exact.records_per_loss
        for examples in (self.examples, self.examples[:1]):
            self.check_vote({"base": None, "trained": expected.tensors}, examples, tolerance)

    def check_vote(self, adapters: dict[str, Any], examples: list[Example], tolerance: float = 1e-3) -> None:
        """Assert that the adapters' loss sums agree within rounding."""
        expected, actual = (each.evaluate(adapters, examples, ignore) for each in (self.alone, self.workers))
        for name in adapters:
            assert actual[name].records == len(examples)
            np.testing.assert_allclose(actual[name].loss_sums, expected[name].loss_sums, rtol=tolerance / 100)
