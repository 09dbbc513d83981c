"""Failures that only a GPU has: those that a site avoids, and those whose cause its log names."""

import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Callable
from pathlib import Path

import pytest
import torch
from torch import Tensor

from collegium.common.system.sandbox import Sandbox
from tests.support import simulated_cuda
from tests.support.devices import make_hospital
from tests.support.kind_data import make_table
from tests.support.one_hospital import make_task, run_request
from tests.support.plugins import make_kind_wheel, make_wheel
from tests.support.simulated_network import TABLE, SimulatedNetwork
from tests.support.workers import ignore
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import JobFailedError, explain_gpu_error
from tier_local.learning.data.records import Record
from tier_local.learning.plugins.store import install_plugin
from tier_local.learning.tasks.task import Task
from tier_local.learning.training.learner import Learner
from tier_local.messages import is_failure

FATAL_X = 99
KIND = f"""
import torch
from collegium.plugin import Classifier
from torch import nn

class Model(nn.Linear):
    def forward(self, x):
        if (x == {FATAL_X}).any():
            x = x + torch.zeros(1)
        return nn.functional.adaptive_avg_pool2d(super().forward(x).view(-1, 1, 3, 5), (1, 2)).flatten(1)

class Kind(Classifier):
    def parse(self, fields):
        return [float(fields["x"])], self.parse_label(fields)

    def build_model(self):
        return Model(1, 15)
"""
"""Its pooling has no deterministic CUDA kernel, and for one input it leaves a tensor on the CPU."""
DATA = {"kind": "own", "inputs": ["x"], "target": "label", "labels": ["no", "yes"]}


def add_pooled(values: Tensor) -> Tensor:
    """Add a term whose backward pass has no deterministic CUDA kernel."""
    return values + torch.nn.functional.adaptive_avg_pool2d(values.reshape(1, 1, -1), (1, 3)).mean()


def add_cpu_tensor(values: Tensor) -> Tensor:
    return values + torch.zeros(values.shape)


def demand_determinism(values: Tensor) -> Tensor:
    torch.set_deterministic_debug_mode("error")
    return add_pooled(values)


def explain(mistake: Callable[[Tensor], Tensor]) -> str:
    """Return Collegium's explanation of the error that a mistake raises."""
    with pytest.raises(RuntimeError) as raised:
        mistake(torch.ones(4, 4, device="cuda", requires_grad=True)).sum().backward()
    explanation = explain_gpu_error(str(raised.value))
    assert explanation
    return explanation


def train_with(change: Callable[[Tensor], Tensor], device: str, folder: Path) -> tuple[bool, str]:
    """Train at a site whose linear layers' outputs are changed; return whether it failed, and its log."""
    spec, site = make_task(folder, "builtin"), make_hospital(folder, device).site_file()
    with torch.nn.modules.module.register_module_forward_hook(
        lambda module, _, output: change(output) if isinstance(module, torch.nn.Linear) else None
    ):
        reply = run_request(site, spec, "train", (folder / "task/adapter.safetensors").read_bytes())
    return is_failure(reply), (site.state_folder / "site.log").read_text()


def test_a_model_without_deterministic_kernels_trains(tmp_path: Path) -> None:
    has_failed, log = train_with(add_pooled, "cuda", tmp_path)
    assert not has_failed, log


@pytest.mark.parametrize("mistake", [add_cpu_tensor, demand_determinism])
def test_a_planted_mistake_fails_only_on_the_gpu_and_the_log_explains_it(
    tmp_path: Path, mistake: Callable[[Tensor], Tensor]
) -> None:
    explanation = explain(mistake)
    for device in ("cpu", "cuda"):
        has_failed, log = train_with(mistake, device, tmp_path / device)
        assert has_failed == (explanation in log) == (device == "cuda"), log


def test_a_plugins_kind_trains_in_its_sandbox_and_its_mistake_is_explained(tmp_path: Path) -> None:
    plugin = install_plugin(make_kind_wheel(KIND), tmp_path)
    task = Task(TABLE | {"data": DATA, "plugin": plugin.wheel.digest}, tmp_path)
    kind = task.load_kind()
    parent = kind.create_initial_adapter(task.spec)
    rows = [{"x": x, "label": "yes" if x > 0 else "no"} for x in (-2, -1, 1, 2, FATAL_X)]
    *examples, fatal = kind.encode([Record((), int(row["x"] > 0), None, row) for row in rows]).examples
    learner = Learner(kind, task.spec, ComputeOptions(torch.device("cuda:0"), 1), catches_errors=True)

    trained = learner.train(parent, examples, "seed", 1, ignore).tensors
    losses = learner.evaluate_per_example({"parent": parent, "trained": trained}, examples, ignore)
    assert losses["trained"].mean() < losses["parent"].mean()
    assert not learner.pop_errors()

    learner.evaluate_per_example({"trained": trained}, [fatal], ignore)
    (cause,) = learner.pop_errors()
    assert explain(add_cpu_tensor) in cause


def test_a_plugins_trainer_gets_the_gpu_and_the_log_explains_its_mistake(tmp_path: Path) -> None:
    code = """
        import torch

        def train(context):
            return {name: torch.tensor(each) + torch.ones(1, device=context.device)
                    for name, each in context.parent.items()}
    """
    network = SimulatedNetwork(tmp_path, [make_table(40)], wheel=make_wheel(code), trainer="own")
    network.permit(resources={"max_memory_bytes": None, "gpu_memory_fraction": 1.0})
    if simulated_cuda.is_enabled():
        shutil.copy(simulated_cuda.PATH_FILE, network.plugin.environment.site_packages)
    with pytest.raises(JobFailedError):
        network.train()
    assert explain(add_cpu_tensor) in network.read_log()


@pytest.mark.parametrize("is_plugin", [False, True])
def test_a_module_can_be_compiled_and_loaded_in_a_sandbox_as_triton_does(
    tmp_path: Path, is_plugin: bool
) -> None:
    (tmp_path / "probe.c").write_text("#include <Python.h>\nint probe(void) { return Py_IsInitialized(); }\n")
    script = """
        gcc probe.c -O3 -shared -fPIC -I"$1" -o probe.so
        "$0" -c 'import ctypes; assert ctypes.PyDLL("./probe.so").probe()'
    """
    sandbox = Sandbox(write=(tmp_path,), gpus=True, isolated=is_plugin, loopback_only=not is_plugin)
    subprocess.run(
        sandbox.command(["sh", "-ec", script, sys.executable, sysconfig.get_path("include")]),
        cwd=tmp_path,
        env={"PATH": "/usr/bin:/bin", "TMPDIR": str(tmp_path)},
        timeout=300,
        check=True,
    )
