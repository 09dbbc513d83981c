"""Memory and GPU limits for a site's process, enforced by the kernel and torch's allocator."""

import os
import resource
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil

from tier_local.errors import PolicyRefusalError, is_out_of_memory
from tier_local.policy.schema import ResourceLimits
from tier_local.rules import Rule

_FREE_MEMORY_FRACTION = 0.95
"""Leaves headroom for the kernel and other processes."""
_UNRECLAIMABLE_FIELDS = ("AnonPages", "Shmem", "SUnreclaim", "KernelStack", "PageTables", "Hugetlb")
"""Fields of /proc/meminfo that count memory the kernel cannot reclaim."""
_CGROUP_ROOT = Path("/sys/fs/cgroup")
_NVIDIA_FOLDER = Path("/proc/driver/nvidia/gpus")


def hide_gpus(limits: ResourceLimits) -> None:
    """Hide all GPUs from this process if the policy permits none. Call before torch initializes CUDA."""
    if limits.gpu_memory_fraction is None:
        os.environ["CUDA_VISIBLE_DEVICES"] = ""


def limit_memory(limits: ResourceLimits) -> None:
    """Apply the policy's memory limit to this process irreversibly, and hide GPUs if none is permitted.

    Call before torch initializes CUDA. `RLIMIT_DATA` counts writable memory, including that of shared
    libraries and the allocator. The base model's read-only mapping does not count.

    Raises:
        PolicyRefusalError: The limit cannot be set.
    """
    hide_gpus(limits)
    if limits.max_memory_bytes is None:
        return
    _, hard = resource.getrlimit(resource.RLIMIT_DATA)
    limit = limits.max_memory_bytes if hard == resource.RLIM_INFINITY else min(limits.max_memory_bytes, hard)
    try:
        resource.setrlimit(resource.RLIMIT_DATA, (limit, limit))
    except (ValueError, OSError) as error:
        raise PolicyRefusalError(Rule.MEMORY, f"the limit of {limit} bytes cannot be set: {error}") from error


def count_gpus() -> int:
    """Return the number of NVIDIA GPUs in the machine, including those hidden from this process."""
    return len(list(_NVIDIA_FOLDER.iterdir())) if _NVIDIA_FOLDER.is_dir() else 0


def limit_to_free_memory() -> None:
    """Limit this process's memory to what is currently free on the machine.

    Running out then raises an error that can be reported, instead of invoking the kernel's OOM killer. Does
    nothing on machines with a GPU, whose driver allocates memory in its own way.
    """
    if count_gpus():
        return
    own = psutil.Process().memory_info()
    # Leave room for this process's mapped files, above all the base model.
    limit = own.data + int(_FREE_MEMORY_FRACTION * min(_free_bytes())) - own.shared
    _, hard = resource.getrlimit(resource.RLIMIT_DATA)
    soft = max(0, limit) if hard == resource.RLIM_INFINITY else max(0, min(limit, hard))
    resource.setrlimit(resource.RLIMIT_DATA, (soft, hard))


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


def limit_gpu(limits: ResourceLimits) -> None:
    """Limit torch to the policy's fraction of GPU memory, if a GPU is available. Imports torch."""
    import torch

    if limits.gpu_memory_fraction is not None and torch.cuda.is_available():
        torch.cuda.set_per_process_memory_fraction(limits.gpu_memory_fraction)


def uses_gpu() -> bool:
    """Return whether this process has initialized CUDA. Imports torch."""
    import torch

    return bool(torch.cuda.is_initialized())  # type: ignore[no-untyped-call]


def to_memory_refusal(error: Exception) -> PolicyRefusalError | None:
    """Convert an out-of-memory error to a refusal that names the policy's GPU or RAM limit.

    Returns None for any other error.
    """
    if not is_out_of_memory(error):
        return None
    if type(error).__name__ == "OutOfMemoryError":
        return PolicyRefusalError(Rule.GPU, "the process reached its GPU memory limit")
    return PolicyRefusalError(Rule.MEMORY, "the process reached its memory limit")
