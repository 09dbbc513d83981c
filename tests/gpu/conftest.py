"""The device of the `gpu` suite: the machine's GPU if it has one, and otherwise a simulated one."""

import os
from collections.abc import Callable, Iterator
from unittest import mock

import pytest

from collegium.common.system.sandbox import Sandbox
from tests.support import simulated_cuda
from tier_local.common.devices import may_use_gpu

if not may_use_gpu("auto"):
    simulated_cuda.enable(gpus=2)


def pytest_report_header() -> str:
    return f"GPU: {'simulated on the CPU' if simulated_cuda.is_enabled() else 'real'}"


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect what the simulated GPU cannot do."""
    if simulated_cuda.is_enabled():
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("real_gpu")])
        items[:] = [item for item in items if not item.get_closest_marker("real_gpu")]


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("simulated_gpu") and not simulated_cuda.is_enabled():
        pytest.skip("this machine has a real GPU")


@pytest.fixture(scope="package", autouse=True)
def _unprivileged_sandboxes() -> Iterator[None]:
    """Start sandboxes and workers as another user than root, whose sandbox denies what CUDA needs.

    That user exists only in a user namespace, so it still owns the tests' files and can run their Python.
    """
    from tier_local.site.workers.agent import WorkerPlan

    def as_other_user(build: Callable[..., list[str]]) -> Callable[..., list[str]]:
        unshare = ["unshare", "--user", "--map-user=65534", "--map-group=65534"]
        return lambda *arguments: [*unshare, *build(*arguments)]

    with pytest.MonkeyPatch.context() as patch:
        if os.geteuid() == 0:
            patch.setattr(Sandbox, "command", as_other_user(Sandbox.command))
            patch.setattr(WorkerPlan, "build_command", as_other_user(WorkerPlan.build_command))
        yield


@pytest.fixture(autouse=True)
def _whole_gpu(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Undo what a site in this process has done to limit or hide the GPUs."""
    import torch

    monkeypatch.setattr("tier_local.site.policy.resources._were_gpus_hidden", False)
    monkeypatch.setattr("tier_local.site.policy.resources._before_hiding", None)
    with mock.patch.dict(os.environ):
        yield
    for index in range(torch.cuda.device_count()):
        torch.cuda.set_per_process_memory_fraction(1.0, index)
