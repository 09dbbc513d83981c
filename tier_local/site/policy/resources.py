"""Memory and GPU limits for a site's process, enforced by the kernel and torch's allocator."""

import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

import psutil

from tier_local.common.devices import DeviceSetting, count_gpus, requires_gpu, select_device
from tier_local.common.errors import DeviceUnavailableError, PolicyRefusalError, is_out_of_memory
from tier_local.common.rules import Rule
from tier_local.learning.models.mapped_weights import count_mapped_bytes, set_data_limit
from tier_local.site.policy.schema import ResourceLimits

if TYPE_CHECKING:
    import torch

_FREE_MEMORY_FRACTION = 0.95
"""Leaves headroom for the kernel and other processes."""
_UNRECLAIMABLE_FIELDS = ("AnonPages", "Shmem", "SUnreclaim", "KernelStack", "PageTables", "Hugetlb")
"""Fields of /proc/meminfo that count memory the kernel cannot reclaim."""
_CGROUP_ROOT = Path("/sys/fs/cgroup")
VISIBLE_GPUS = "CUDA_VISIBLE_DEVICES"
GPU_SHARE_VARIABLE = "COLLEGIUM_GPU_SHARE"
"""Environment variable with the fraction of a GPU's memory for a simulation's worker that shares it."""

_policy_limit_bytes: int | None = None
"""The memory limit of the policy that was last applied to this process."""
_before_hiding: dict[str, str] | None = None
"""While the GPUs are hidden: the variable that selected them before, if it was set."""
_were_gpus_hidden = False


def hide_gpus(limits: ResourceLimits) -> None:
    """Hide all GPUs from this process if the policy permits none, and undo that once it permits them.

    CUDA reads the setting only once in a process, so call this before torch initializes it.
    """
    global _before_hiding, _were_gpus_hidden
    if limits.gpu_memory_fraction is None:
        if _before_hiding is None:
            _before_hiding = {name: value for name, value in os.environ.items() if name == VISIBLE_GPUS}
        os.environ[VISIBLE_GPUS], _were_gpus_hidden = "", True
    elif _before_hiding is not None:
        if os.environ.get(VISIBLE_GPUS) == "":
            del os.environ[VISIBLE_GPUS]
            os.environ.update(_before_hiding)
        _before_hiding = None


def has_lost_gpus() -> bool:
    """Return whether GPUs are permitted now but were hidden earlier, so that only a new process sees them."""
    return _were_gpus_hidden and _before_hiding is None


def limit_memory(limits: ResourceLimits) -> None:
    """Apply the policy's memory limit to this process, and hide GPUs if none is permitted.

    Call before torch initializes CUDA. `RLIMIT_DATA` counts writable memory, including that of shared
    libraries and the allocator. Memory-mapped model files do not count (see `mapped_weights`).
    """
    global _policy_limit_bytes
    hide_gpus(limits)
    _policy_limit_bytes = limits.max_memory_bytes
    if _policy_limit_bytes is not None:
        set_data_limit(_policy_limit_bytes + count_mapped_bytes())


def limit_to_free_memory() -> None:
    """Limit this process's memory to what is currently free on the machine, within the policy's limit.

    Running out then raises an error that can be reported, instead of invoking the kernel's OOM killer. Does
    nothing on machines with a GPU, whose driver allocates memory in its own way.
    """
    if count_gpus():
        return
    own = psutil.Process().memory_info()
    # Leave room for this process's mapped files, above all the base model.
    limit = own.data + int(_FREE_MEMORY_FRACTION * measure_free_bytes()) - own.shared
    if _policy_limit_bytes is not None:
        limit = min(limit, _policy_limit_bytes + count_mapped_bytes())
    set_data_limit(limit)


@contextmanager
def restore_memory_limit() -> Iterator[None]:
    """Undo the memory limits that are applied in the block, for a process that runs more than one job."""
    global _policy_limit_bytes
    limits, policy_limit_bytes = resource.getrlimit(resource.RLIMIT_DATA), _policy_limit_bytes
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_DATA, limits)
        _policy_limit_bytes = policy_limit_bytes


@contextmanager
def within_free_memory() -> Iterator[None]:
    """Apply `limit_to_free_memory` only to the block, so that later subprocesses do not inherit the limit."""
    with restore_memory_limit():
        limit_to_free_memory()
        yield


def measure_free_bytes() -> int:
    """Return the free memory, including swap, of the machine or of a cgroup with less."""
    return min(_free_bytes())


def _free_bytes() -> Iterator[int]:
    """Yield the free bytes of the machine and of each cgroup that contains this process."""
    lines = (line.split() for line in Path("/proc/meminfo").read_text().splitlines())
    kilobytes = {name.rstrip(":"): int(amount) for name, amount, *_ in lines}
    # MemAvailable is not used, because it counts the caches of some file systems as used.
    yield (
        kilobytes["MemTotal"]
        + kilobytes["SwapFree"]
        - sum(kilobytes.get(used, 0) for used in _UNRECLAIMABLE_FIELDS)
    ) << 10
    own = Path("/proc/self/cgroup").read_text().rpartition("0::/")[2].strip()
    group = _CGROUP_ROOT / own
    for folder in (group, *group.parents[: len(Path(own).parts)]):
        with suppress(OSError, ValueError):
            limit = int((folder / "memory.max").read_text())
            yield limit - int((folder / "memory.stat").read_text().split()[1])


def require_gpu_permission(setting: DeviceSetting, limits: ResourceLimits) -> None:
    """Raise `PolicyRefusalError` if a hospital's `device` setting names a GPU and its policy permits none."""
    if limits.gpu_memory_fraction is None and requires_gpu(setting):
        raise PolicyRefusalError(
            Rule.DEVICE,
            f"the device is {setting}, but the policy permits no GPU: set its "
            'resources.gpu_memory_fraction, or set device = "cpu"',
        )


def select_permitted_device(setting: DeviceSetting, limits: ResourceLimits) -> "torch.device":
    """Select a hospital's torch device, and apply its policy's GPU memory limit. Imports torch.

    Raises:
        PolicyRefusalError: The GPU does not work, or the setting names one and the policy permits none.
    """
    import torch

    require_gpu_permission(setting, limits)
    if limits.gpu_memory_fraction is None:
        return torch.device("cpu")
    try:
        device = select_device(setting)
    except DeviceUnavailableError as error:
        # A refusal reaches the network even if the policy shares no error messages.
        raise PolicyRefusalError(Rule.DEVICE, str(error)) from error
    if device.type == "cuda":
        share = float(os.environ.get(GPU_SHARE_VARIABLE, 1))
        torch.cuda.set_per_process_memory_fraction(min(limits.gpu_memory_fraction, share), device)
    return device


def to_memory_refusal(error: Exception) -> PolicyRefusalError | None:
    """Convert an out-of-memory error to a refusal that names the policy's GPU or RAM limit.

    Returns None for any other error.
    """
    if not is_out_of_memory(error):
        return None
    if type(error).__name__ == "OutOfMemoryError":
        return PolicyRefusalError(Rule.GPU, "the process reached its GPU memory limit")
    return PolicyRefusalError(Rule.MEMORY, "the process reached its memory limit")
