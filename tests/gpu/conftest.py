"""The device of the `gpu` suite: the machine's GPU if it has one, and otherwise a simulated one."""

import os
from collections.abc import Iterator

import pytest

from collegium.system.sandbox import Sandbox
from tests.support import simulated_cuda
from tier_local.devices import may_use_gpu

if not may_use_gpu("auto"):
    simulated_cuda.enable(gpus=2)


def pytest_report_header() -> str:
    return f"GPU: {'simulated on the CPU' if simulated_cuda.is_enabled() else 'real'}"


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("simulated_gpu") and not simulated_cuda.is_enabled():
        pytest.skip("this machine has a real GPU")


@pytest.fixture(scope="package", autouse=True)
def _unprivileged_sandboxes() -> Iterator[None]:
    """Start sandboxes as another user than root, whose sandbox denies what CUDA needs.

    That user exists only in a user namespace, so it still owns the tests' files and can run their Python.
    """
    command, unshare = Sandbox.command, ["unshare", "--user", "--map-user=65534", "--map-group=65534"]
    with pytest.MonkeyPatch.context() as patch:
        if os.geteuid() == 0:
            patch.setattr(Sandbox, "command", lambda *arguments: [*unshare, *command(*arguments)])
        yield


@pytest.fixture(autouse=True)
def _whole_gpu() -> Iterator[None]:
    """Lift the memory limit that a site in this process has set."""
    yield
    import torch

    for index in range(torch.cuda.device_count()):
        torch.cuda.set_per_process_memory_fraction(1.0, index)
